"""The location to which a cluster writes its scheduled backups.

`settings` has the public `Backups`. `places` reads and writes files there, `catalog` decides what their names
mean, and `store` combines the two. `oarlock.library.member` has the schedule, and the restore at a start.
"""
