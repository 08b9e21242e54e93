"""Simulated clients that use etcd's transactions, leases, compaction, watches and access control.

- `workload` runs the clients, and `service` answers them in each member.
- `requests` defines the requests and answers, and `users` those that change access control.
- `operators` draws changes of users and roles.
- `model` knows the right answers. `checker` and `watches` compare them with those that clients received.
"""
