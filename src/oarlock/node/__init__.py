"""A member's life cycle: how it gets its ID, when it may use its data, and how it is replaced.

The server, the library and the simulator all start their members with `Node`. Read the modules in this order:

- `rules` has the states and the decisions about a member's data, `discovery` those of a bootstrap, and
  `planning` those of healing, all as pure functions. So are `bootstrap` and `high_water_marks`.
- `node` drives the state transitions, `instance` assembles a member's components, and `ports` defines the
  settings and interfaces that `Node` needs.
- `vetting` checks each peer during the handshake, and `history` tracks the ID that tells unrelated clusters
  apart.
- `suspect_data` records why data must not be used, `replacement` obtains a new member ID, and `quarantine`
  preserves the old data.
- `self_adding` admits the members that add themselves. `oarlock.runtime.own_entry` plans their promotion,
  like every change of a member's own entry.
- `survey` asks who runs at the addresses in `join`. With the answers, `lobby` bootstraps or joins a cluster,
  `locator` tells a move from a copy, `healing` replaces the members that are gone, and `parting` passes on
  the vote of one that stops.
- `force_new_cluster` and `force_flag` let one member continue after a majority was lost. `replace_request`
  lets an operator request a member's replacement.

`docs/internals/life-cycle.md` has the state diagram, and describes what the life cycle guarantees.
"""
