"""Values: the arguments and results of calls, and the items of batteries.

`calls` and `results` encode the two directions of a call, and `items` checks what a command stores in a
battery. All three use a `gate`, which refuses a value unless it survives, or undergoes one of the listed
`conversions`. `exactness` proves that most values survive, with `model_types` for Pydantic. The others are
compared with their copies, apart from the `exemptions`. `usual_calls` decodes simple calls in one step.
`loans` lets a command go on changing what it has stored in a battery.

This package builds on `oarlock.machine.encoding`, and on `oarlock.machine.evolution` for the values that
another version of a class has written.
"""
