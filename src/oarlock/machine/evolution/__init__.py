"""Schema evolution: how a changed class reads the values that another version of it has written.

`schema` describes a type by name. With two such descriptions, `compatibility` decides whether one version of
a type reads what another has written, and `translation` and `placement` adapt a value and its details.
`renames` stores a field under the name that its class declares in `former_names`.

`findings` loads a stored value, and has `losses` search the result for all that was stored, with `places`,
`spelling` and `converters`. `other_versions` finds the log entries that a version would misread. `remedies`
finds the lines of code with which a refusal ends, with `misfits`, `battery_types` and `source_lines`.
"""
