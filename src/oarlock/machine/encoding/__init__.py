"""Encoding: turns values into MessagePack and back, with only the classes that this process has.

A `codec` encodes the values of one annotation. It leaves almost all to msgspec, and follows the `type_tree`
for the rest: `tags` writes subclasses and unions, and `reader` reads them. `renames` stores a field under the
name that its class declares in `former_names`. `details` carries what an encoding lacks.

Other modules find out what has changed on the way. `graph` compares an object with its copy, and walks many
records as `columns`. It ignores `facilities`, such as metrics. `losses` searches a decoded value for all that
was stored, with `places`, `spelling` and `converters`. `unordered_checksum` lets members compare encodings.

`encoders` cannot crash for lack of memory, and `bounded_encoding` stops at a limit.
`exactness` proves that most values survive, with `model_types` for Pydantic, so that they need no comparison.
`incremental` lets a thread encode a large battery while commands change it.
"""
