"""Deployments with named and automatic builds, under faults.

`members` runs the builds, and checks that only one executes each entry. `deployer` restarts the members with
other builds. `workload` adds the clients of a ledger, as `oarlock.sim.machine_tests.builds` does for `storm`.
`tills` has the builds of that ledger, and `stall` deploys one that cannot work. `edits` deploys them
without ``build=``.
"""
