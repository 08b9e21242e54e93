"""`storm`: tests a user's own state machine in the simulator, under crashes and other faults.

- `storm` is the entry point.
- `workload` implements the simulated clients. `operations` and `values` generate their commands.
- `replica_under_test` runs the machine as one replica, with the clock and random numbers that
  `fake_environment` provides.
- `execution_history` compares the replicas with each other. `replay` re-executes their commands in fresh
  processes. `canonical_form` normalizes values for these comparisons.
- `call_order` checks the clients' responses for linearizability.
"""
