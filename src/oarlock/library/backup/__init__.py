"""The location to which a cluster writes its scheduled backups.

`settings` has the public `Backups`. `places` and `s3` read and write files there, `channel` limits the time
for that, `catalog` decides what their names mean, `sites` tells their writers apart, and `store` combines
these. `oarlock.library.member` has the schedule, and the restore at a start.
"""
