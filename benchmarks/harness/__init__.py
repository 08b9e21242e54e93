"""Shared parts of the benchmarks: the systems to compare, the loads, the meters and the tables."""
