"""Has the leader run the commands of a database before they are logged.

The runtime knows this package only through the protocols of `oarlock.runtime.sequencing`. Begin with
`database`, which a member gives to its runtime, and with `sequencer`, which holds the calls back and has them
run in a `command_thread`. `command_watch` reports or ends a slow command. When a member stops,
`interruptions` names the command that is cut off, and `drain` leaves no statements unapplied.
"""
