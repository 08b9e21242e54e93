"""A member's life cycle: how it gets its ID, when it may use its data, and how it is replaced.

The server, the library and the simulator all start their members with `Node`. Read the modules in this order:

- `rules` has the states and all decisions, as pure functions. `bootstrap` and `high_water_marks` are pure,
  too.
- `node` takes a member from state to state, `instance` puts its parts together, and `ports` says what
  they need.
- `admission` takes part in each handshake, and `history` keeps what it compares there.
- `suspicion` stores why data must not be used, `replacement` gets the member a new ID, and `quarantine`
  keeps the earlier data.
- `force_new_cluster` and `force_flag` let one member continue after a majority was lost. `replace_request`
  lets an operator have a member replaced.

`docs/internals/life-cycle.md` has the state diagram, the guarantee and its limits.
"""
