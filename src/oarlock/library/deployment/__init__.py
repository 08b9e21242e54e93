"""Switches a cluster from one build to the next, and keeps it available meanwhile.

The decisions are in `oarlock.library.builds`. `roster` exchanges the members' reports, and `switch` changes
the build in force, after a `rehearsal` of its upgrades. `deployment` hands the state over, and `readiness`
explains the situation. `router` decides where each call runs. A forwarded call takes the client protocol,
from `peer_link` through a `tunnel` to `peer_service`.
"""
