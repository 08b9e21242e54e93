"""`storm`: tests a user's own state machine in the simulator, under crashes and other faults.

- `storm` has the function that tests call.
- `workload` has the simulated clients. `operations` and `values` draw the commands that they send.
- `replica_under_test` runs the machine as one replica, with the clock and random numbers that
  `fake_environment` provides.
- `ledger` compares the replicas with each other. `replay` repeats their commands in fresh processes, and
  compares the results. `canonical_form` gives equal values an equal form for that.
- `call_order` checks the answers that clients received.
"""
