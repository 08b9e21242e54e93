"""Scheduled backups, and the restore. `oarlock.library.backup_file` has the format of the file.

`settings` has the public `Backups`. `schedule` writes one when it is due, after a `row_check`, and `sharing`
notices members with different locations. `source` brings a member without data back, with `restore`.

`shipper` writes the `log_tail` of a member as `pieces`, which name their `writers`. A restore joins them into
a `chain`, which `roll_forward` applies to the backup. `turns` serves both the schedule and the shipper.

`store` is the location. `places` and `s3` read and write files there, `store_thread` limits the time for
that, `catalog` decides what their names mean, and `sites` tells their writers apart.
"""
