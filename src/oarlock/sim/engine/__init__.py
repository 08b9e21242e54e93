"""The simulated world: virtual time, machines, disks and a network, running production members.

- `world` and `loop` keep virtual time and schedule all callbacks.
- `network` and `transport` carry messages.
- `disk` stores data. `bit_rot` selects bits to flip, and `torn_store` models a power cut's effect on a store.
- `member` and `cluster` run the members.
- `faults` injects the scheduled faults, and `operator` requests the scheduled membership changes and
  leadership transfers.
- `event_log` records what happens, and `scratch` creates directories for real files.
"""
