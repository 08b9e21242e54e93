"""The commands behind the stored snapshot of format 5 with job histories, consumers and channels.

`python -m tests.machine.snapshots.format_5_jobs` writes the file again. Do that only while no release has
this format.
"""

from oarlock.library.named.state.structures import Structures
from tests.machine.snapshots.format_5 import NAMED, call, write

JOBS = NAMED.with_name("format-5-jobs.snapshot")
CONSUMER = 1001


def main() -> None:
    write(
        JOBS,
        Structures(),
        call("consumer_open", "host/1", 600.0),
        call("consumer_subscribe", CONSUMER, "news"),
        call("channel_broadcast", "news", b"hello"),
        call("queue_add_all", "q", [b"dead", b"retried", b"running", b"waiting"], [None, None, "a", "b"]),
        call("consumer_take", ["q"], CONSUMER, 1, 3, None, [], {}),
        call("job_report", ["q", 1002, "bury", 0, None, "fatal"]),
        call("job_report", ["q", 1003, "retry", 0, 60.0, "busy"]),
    )


if __name__ == "__main__":
    main()
