"""Observability for a member: health, status, cluster events and metrics.

`health` decides whether a member can serve requests. `pages` and `metrics` are HTTP handlers, which
`listener` serves for an embedded member and `oarlock.server` on its client addresses. `doctor` diagnoses a
cluster from the statuses of its members.
"""
