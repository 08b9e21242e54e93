"""Takes away what macOS lacks, in every Python that has this directory in its PYTHONPATH.

This is no complete simulation: it only shows that no part of Oarlock insists on what is missing there.
"""

import errno
import fcntl
import os
import socket
import stat
import sys
import time

MISSING = {
    os: """fdatasync posix_fadvise posix_fallocate memfd_create eventfd pidfd_open pipe2 RWF_DSYNC
        RWF_SYNC O_DIRECT O_TMPFILE sched_getaffinity sched_setaffinity copy_file_range splice""",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO SO_PEERCRED",
    time: "CLOCK_BOOTTIME",
}
LINUX_FILES = ("/proc/", "/sys/", "/dev/shm/oarlock", "/run/")


def audit(event, arguments):
    if event in ("open", "os.mkdir", "os.listdir", "os.scandir") and str(arguments[0]).startswith(
        LINUX_FILES
    ):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    if event == "socket.bind" and (host := str(arguments[1][0])).startswith("127.") and host != "127.0.0.1":
        raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")


def control(fd, command, *arguments, real=fcntl.fcntl):
    return os.fsync(fd) if command == fcntl.F_FULLFSYNC else real(fd, command, *arguments)


def access(path, *arguments, real=os.access, **options):
    return str(path) != "/dev/shm" and real(path, *arguments, **options)


def fstat(fd, real=os.fstat):
    found = real(fd)
    return os.stat_result((found.st_mode, *[0] * 9)) if stat.S_ISSOCK(found.st_mode) else found


os.fstat = fstat  # a TCP socket has no inode
os.process_cpu_count = os.cpu_count  # as wherever `sched_getaffinity` is missing
socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
fcntl.F_FULLFSYNC, fcntl.fcntl, os.access = 51, control, access
for module, names in MISSING.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.addaudithook(audit)
