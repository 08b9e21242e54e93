"""Tests a user's own state machine in the simulator, under crashes and other faults.

- The function `storm` is the entry point.
- `workload` implements the simulated clients. `operations` and `values` generate the clients' commands.
- `replica_under_test` runs the machine as one replica, with the clock and random numbers that
  `fake_environment` provides.
- `execution_history` compares the replicas with each other. `replay` re-executes the logged commands in fresh
  processes. `canonical_form` normalizes results and states so that they can be compared.
- `refused_calls` finds the calls that a member would refuse during a deployment.
- `call_order` checks the clients' responses for linearizability.
"""
