"""Refusals leave nothing behind, however often they are repeated."""
