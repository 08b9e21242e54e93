"""Simulated clients that use etcd's transactions, leases, compaction, watches and access control.

- `workload` runs the clients, and `service` handles their requests in each member.
- `requests` defines most requests and responses. `users` defines the requests for access control.
- `operators` generates random changes to users and roles.
- `model` computes the expected responses. `checker` and `watches` compare the expected responses with the
  actual ones.
"""
