"""The library: replicates a state machine inside the processes of an application.

`replica` and `remote` have the entry points, `Replica` and `connect`. Both offer the calls of `handle`,
`requests` and `session`, and the `recipes`. These calls reach a member through the interface in `access`:
`member` runs one in this process, `shared` in a process of its own, and `remote` finds one over the network.
`named` has the structures of a ready member.

`member` connects the parts of a member, which have a package for each job: `sequencing`, `versions`,
`builds`, `consistency`, `past`, `backup`, `serving` and `deployment`. None of these imports a later one, and
a remote client imports none at all. The modules beside them are what several packages share:

- **Calls.** `methods` looks up commands and queries, `results` encodes a query's result, and `exactly_once`
  has the rules for repeating a command. `durations` reads timeouts, and `connections` explains them.
  `context` follows a query's context variables, `outcomes` names how a call has ended, and `tracing` makes
  it a span of OpenTelemetry.
- **Notifications.** `changes` reports a change of the state, `events` one of the cluster, and
  `applied_commands` each command. `long_polls` describes the wait for another result of a query.
- **The cluster.** `identity` derives the initial IDs, and `membership` describes and changes the members.
  `security` has the credentials of clients, and `config_files` reads the files of members and clients.
- **The class.** `type_reference` names it for another process, `source_code` tells whether two processes have
  the same code, and `no_state` stands in if there is none.
- **Copies of the state.** `backup_file` has the format of a backup. `large_captures` and `in_thread` keep
  such work from pausing the member.
"""
