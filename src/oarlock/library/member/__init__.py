"""Starts a library member, connects its parts, runs its background tasks, and stops it.

`local` starts and stops the member, after a `handover` of its data directory. `assembly` puts it on a `Node`,
and `components` connects the other packages of the library. `tasks` runs the background work: `safeguards`
for the checks, `snapshot_timing` with `snapshot_budget`, `reachability`, `tie_breaker`, `sqlite_versions` and
`databases_of_0_7`. `timers` fires the application's timers, with `timer_host`, `timer_waker` and
`time_of_day`. `monitoring` and `admin_requests` serve the operator. The remaining modules are warnings and
helpers for these.
"""
