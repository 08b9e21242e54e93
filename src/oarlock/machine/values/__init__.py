"""Values: the arguments and results of calls, and the items of batteries.

`calls` encodes a call, and `round_trip` checks that a value survives its encoding. `details` carries what the
encoding lacks, and `placement` finds the place of a stored detail after a change of the class. `graph`
compares and checksums objects. `schema` describes a type by name, and `compatibility` decides whether one
version of a type reads what another has written. `translation` rewrites a value for another version, and
`other_versions` finds the log entries that one would misread. `loans` lets a command go on changing what it
has stored in a battery.
"""
