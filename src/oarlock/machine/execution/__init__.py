"""The two ways to run the application's commands, behind the protocol `Execution`.

Code belongs here if it depends on which members run a command. Reading order: `ports` (the protocol),
`on_every_member` (for objects) with its `failures`, and `on_leader` (for a database). `databases_of_0_7` is
for the databases that have yet to change from the first way to the second. `causes` takes a
command's exception to its caller, and keeps it for a retry.
"""
