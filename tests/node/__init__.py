"""Tests of a member's life cycle."""
