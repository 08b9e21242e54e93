"""The ready member of `oarlock replica serve`: its files, its process and its metrics."""
