"""Runs one consensus core on asyncio, together with its storage, transport and state machine.

Begin with `runtime`, the entry point on which `oarlock.Replica` builds, and with `ready_loop`, which
processes each `Ready` from the Raft core. The other modules, by their job:

- **Interfaces.** `ports` describes the storage and the transport, `abilities` what a state machine offers
  beyond `Machine`, `owner` what the runtime asks of whoever has built it, and `settings` a member's limits.
- **Requests.** `proposals`, `reads` and `changes` track those that are pending. `gathering` batches commands,
  `deadlines` expires requests, and `conditions` waits for a state of the core.
- **Applying.** `applier` applies committed entries, as far as `standby` allows. `apply_pace` derives limits
  from their cost, and `apply_lag` tells the leader which followers have a backlog.
- **Commands on a database.** `sequencing` is the interface to whatever runs them on the leader.
- **Snapshots.** `snapshot_writer` writes them, `snapshot_fetcher` downloads them, `snapshot_serving` tracks
  those that peers fetch, and `pacing` throttles that work.
- **Starts and stops.** `recovery` loads the stored state, and `startup` names the steps that follow.
  `last_snapshot` prepares a stopping member's next start.
- **Leadership.** `handovers` gives it up once `leader_jobs` has stopped the application's work. `pauses`
  notices this member's pauses, and `failure_detector` reports paused processes to the core.
- **Membership.** `addresses` keeps the transport's peers current, and `own_entry` this member's entry in the
  configuration. `replacement` rejoins after a loss of data, and `leaving` removes this member.
- **Comparing data.** `consistency_checks` compares the members, and `divergence` decides which ones differ.
  They use `out_of_band` messages, which bypass the log, and to which `peer_messages` adds types.
- **Diagnostics.** `reporter` assembles the `status`. `metrics`, `cluster_events` and `leader_changes` record
  what has happened.
"""
