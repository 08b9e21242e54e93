"""Values: the arguments and results of calls, and the items of batteries.

`calls` and `results` encode the two directions of a call, and `items` checks what a command stores in a
battery. All three use a `gate`, which refuses a value unless it survives, or undergoes one of the listed
`conversions`. A value that is not proven to be exact is compared with its copy, apart from the `exemptions`.
`usual_calls` decodes simple calls in one step.
"""
