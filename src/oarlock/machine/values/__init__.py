"""Values: the arguments and results of calls, and the items of batteries.

`calls` and `results` encode the two directions of a call, and `items` checks what a command stores in a
battery. All three use a `gate`, which refuses a value unless it survives, or undergoes one of the listed
`conversions`. `exactness` proves that most values survive, with `model_types` for Pydantic. `graph` compares
the others with their copies, apart from the `exemptions`. Both walk many records as `columns`.
`usual_calls` decodes simple calls in one step.

A `codec` encodes the values of one annotation. It leaves almost all to msgspec, and follows the `type_tree`
for the rest: `tags` writes subclasses and unions, and `reader` reads them. `details` carries what an encoding
lacks. `loans` lets a command go on changing what it has stored in a battery.

`oarlock.machine.evolution` deals with the values that another version of a class has written.
"""
