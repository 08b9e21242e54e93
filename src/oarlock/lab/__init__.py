"""The lab: an interactive visualisation of Raft.

The lab simulates a cluster of production Raft cores in virtual time. A *run* is the list of events of one
such simulation. Reading order: `run` (the format), `commands` (what a user can do to the cluster), `engine`
(the simulation) and `recorder` (the events).
"""
