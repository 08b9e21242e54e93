"""Campaigns: running many seeds, and handling the ones that fail.

`pool` runs plans in `worker` processes. `failure` saves a failing plan, and `shrink` looks for a smaller plan
that fails in the same way.
"""
