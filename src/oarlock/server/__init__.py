"""The etcd-compatible server, which runs one member of a cluster.

- `api` implements etcd's v3 services, over gRPC and as JSON.
- `kv` is the MVCC key-value store: the state machine of the Raft log.
- `flag_table` lists the flags, and `settings` reads and validates them.
- `server` assembles a member from the store, the services and a `Node`; `serve` runs it as a process.
- `http_router`, `metrics` and `startup_listener` serve the HTTP endpoints.
- `restore` and `import_etcd` create a data directory from a backup.
- `processes` runs local clusters for the demo, the benchmarks and the tests.

This module imports nothing, so that importing one submodule does not load the others.
"""
