"""Which build a member has, and which entries it may apply.

`identity` tells builds apart, `rules` has every decision about them as a pure function, and `tracker`
enforces that one build executes each entry. Whatever talks to other members belongs in
`oarlock.library.deployment`.
"""
