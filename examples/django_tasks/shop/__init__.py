"""The example's only app."""
