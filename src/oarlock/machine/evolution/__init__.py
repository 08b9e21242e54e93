"""Schema evolution: how a changed class reads the values that another version of it has written.

`schema` describes a type by name, as `nodes`. With two such descriptions, `compatibility` decides whether one
version of a type reads what another has written, and `translation` and `placement` adapt a value and its
details. `enums` and `defaults` have the rules that the decision and the translation share.
`known_fields` is a quick test, after which most calls need no decision.
`parameter_names` finds the arguments that would get another name.

`findings` loads a stored value, and reports what it has lost. `other_versions` finds the log entries that a
version would misread. `remedies` finds the lines of code with which a refusal ends, with `misfits`,
`battery_types` and `source_lines`.
"""
