"""Exhaustive model checks of the life cycle and of the core: see `docs/internals/model-check.md`."""
