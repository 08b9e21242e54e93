"""A member's life cycle: how it gets its ID, when it may use its data, and how it is replaced.

The server, the library and the simulator all start their members with `Node`. Read the modules in this order:

- `rules` has the states and all decisions, as pure functions. The modules `bootstrap` and `high_water_marks`
  have no side effects either.
- `node` drives the state transitions, `instance` assembles a member's components, and `ports` defines the
  settings and interfaces that `Node` needs.
- `admission` checks each peer during the handshake, and `history` tracks the ID that tells unrelated clusters
  apart.
- `suspect_data` records why data must not be used, `replacement` obtains a new member ID, and `quarantine`
  preserves the old data.
- `self_adding` admits the members that add themselves, and promotes them.
- `survey` asks who runs at the addresses in `join`. With the answers, `discovery` and `lobby` found or join a
  cluster, `locator` finds members that have moved, and `healing` replaces those that are gone.
- `force_new_cluster` and `force_flag` let one member continue after a majority was lost. `replace_request`
  lets an operator request a member's replacement.

`docs/internals/life-cycle.md` has the state diagram, and describes what the life cycle guarantees.
"""
