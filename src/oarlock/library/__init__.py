"""The library: replicates a state machine inside the processes of an application.

`replica` defines `Replica`, the entry point. `requests` submits commands and queries, and `session` retries
commands safely. `leadership` runs work only on the leader, and `changes` reports state changes. `access` runs
the member in-process, and `shared` runs it in a separate process that several processes can use. `members`
describes and changes the membership, `identity` derives a member's IDs, and `assembly` wires a member
together.
"""
