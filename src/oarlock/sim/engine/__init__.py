"""The simulated world: virtual time, machines, disks, a network, and production members on them.

- `world` and `loop` keep the time, and run everything in order.
- `network` and `transport` carry messages.
- `disk` stores data. `bit_rot` says which bits may flip, and `torn_store` what a power cut does to a store.
- `member` and `cluster` run the members.
- `faults` carries out a plan's faults, and `operator` its membership changes and leadership transfers.
- `event_log` records what happens, and `scratch` creates directories for real files.
"""
