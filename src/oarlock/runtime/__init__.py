"""Runs one consensus core on asyncio, together with its storage, transport and state machine.

`Runtime` is the entry point, and `oarlock.Replica` builds on it. `ready_loop` processes each `Ready` from the
Raft core, and `applier` applies committed entries to the state machine. `proposals`, `reads` and `changes`
track pending requests. `recovery` loads the stored state, `snapshot_writer` writes snapshots, and
`snapshot_fetcher` downloads them from peers. `status` and `cluster_events` provide diagnostics.
`consistency_checks` compares the members' data, using the messages of `out_of_band`, which bypass the Raft
log. `ports` defines the interfaces to storage and transport, and `abilities` lists what a state machine
offers beyond `Machine`. On a database, `sequencer` has the leader run calls in a `command_thread` before they
are logged, and `drain` and `last_snapshot` prepare a stopping member's next start.
"""
