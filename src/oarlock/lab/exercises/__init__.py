"""Exercises in which a learner writes the rules of Raft, and the production core runs them.

Reading order: `template` (the learner's file), `catalogue` (where each function enters the core), `trial`
(one simulation and its properties) and `check` (from many simulations to a verdict).
"""
