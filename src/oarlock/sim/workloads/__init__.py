"""Workloads: the simulated clients' requests, and reference models to check the responses.

`workload` defines the interface of a workload. Three modules implement it:

- `kv`: clients read and write single keys of the key-value store.
- `etcd`: clients use the store's other features, such as transactions and leases.
- `sessions`: clients use a `StateMachine` through client sessions.
"""
