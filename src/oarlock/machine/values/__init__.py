"""Values: the arguments and results of calls, and the items of batteries.

`calls` and `results` encode the two directions of a call, and `items` checks what a command stores in a
battery. All three use a `gate`, which refuses a value unless it survives, or undergoes one of the listed
`conversions`. `exactness` proves that most values survive, with `model_types` for Pydantic. `graph` compares
the others with their copies, apart from the `exemptions`. Both walk many records as `columns`.
`usual_calls` decodes simple calls in one step.

A `codec` encodes the values of one annotation. It leaves almost all to msgspec, and follows the `type_tree`
for the rest: `tags` writes subclasses and unions, and `reader` reads them. `details` carries what an encoding
lacks. `renames` stores a field under the name that its class declares in `former_names`.

`schema` describes a type by name. With two such descriptions, `compatibility` decides whether one version of
a type reads what another has written, and `translation` and `placement` adapt a value and its details.
`other_versions` finds the log entries that a version would misread. `loans` lets a command go on changing
what it has stored in a battery. `misfits` finds the stored values that a type rejects or would give another
meaning, unless it has `converters`. `remedies` finds the lines of code with which a refusal ends, with
`battery_types` and `source_lines`.
"""
