"""`oarlock replica`: the commands that run and operate the library's members.

`commands` assembles the group. `cluster` creates and changes a cluster of ready members. `values`, `jobs` and
`changes` read and change its structures, through an `inspector`. `sql` does so for tables.
"""
