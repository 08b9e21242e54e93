"""Simulated clients that use etcd's transactions, leases, compaction, watches and access control.

- `workload` runs the clients, and `service` serves them in each member.
- `requests` defines the requests and responses, and `users` those that change access control.
- `operators` draws changes of users and roles.
- `model` computes the expected responses. `checker` and `watches` compare them with the actual ones.
"""
