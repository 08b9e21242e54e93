"""The ready member of `oarlock replica serve`: a `Replica` of the named structures, run from a file.

`member` runs the process, with its `own_file`, its `upkeep` and its `metrics`. `files` writes the files of a
cluster, and `membership` adds and removes members. `inspection`, `stuck_queues` and the `dashboard` show
operators what the structures hold.
"""
