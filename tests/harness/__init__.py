"""The harness for members of the library in the test's own process: their clock, and their cluster."""
