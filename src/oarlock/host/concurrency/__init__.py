"""The clients' concurrency layer: the background event loop, and calls between threads and loops."""
