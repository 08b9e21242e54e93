"""Locks, queue workers, watches and leadership, on the caller's side.

`watch` waits for the result of a query to change. `lock` and `job` use only that wait and a handle's public
calls, so a program can write equal recipes; `lease` renews both, and `late_releases` frees locks after an
outage. `leadership` follows an embedded member.
"""
