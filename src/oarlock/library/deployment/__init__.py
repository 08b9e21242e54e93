"""Deployments in which one build executes each entry: ``Replica(build=…)``.

`oarlock.library.builds.gate` enforces that rule. This package keeps the cluster available
meanwhile, by the decisions in `oarlock.library.builds.rules`. `roster` exchanges the members'
reports, and `switch` changes the build in force, after a `rehearsal` of its upgrades. `deployment` hands the
state over, and `readiness` explains the situation. `router` decides where each call runs. A forwarded call
takes the client protocol, from `peer_link` through a `tunnel` to `peer_service`.
"""
