"""Exercises in which a learner writes the rules of Raft, and the production core runs them.

Reading order: `template` (the learner's file), `safe_results` (what each function may return), `catalogue`
(where each function enters the core), `trial` (one simulation and its properties) and `check` (from small
inputs and simulations to a verdict).
"""
