"""Campaigns: running many seeds, and handling the ones that fail.

`pool` runs simulations in `worker` processes. `failure` saves a failing plan (a simulation's parameters and
fault schedule), and `shrink` looks for a smaller plan that fails in the same way.
"""
