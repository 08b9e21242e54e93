"""A worker that has seen a backlog takes some of its items without asking the member first."""

from collections import Counter

import pytest

from oarlock import QueueEmpty
from oarlock.library.named.client.named_job import NamedSource
from oarlock.library.recipes import job_source
from oarlock.library.serving.waits import Waits


@pytest.fixture
def requests(monkeypatch) -> Counter[str]:
    counts: Counter[str] = Counter()

    def count(owner: type, name: str) -> None:
        method = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *args: (counts.update([name]), method(*args))[1])

    count(Waits, "wait")
    count(NamedSource, "take")
    monkeypatch.setattr(job_source, "_TRUSTED_SECONDS", 3600.0)
    return counts


def take(queue, **options):
    with queue.take(**options) as job:
        return job.item


def test_a_backlog_is_worked_off_with_few_waits_and_no_take_in_vain(oarlock_member, requests):
    queue = oarlock_member.client.queue("q", int)
    queue.put_many(range(24))
    assert [take(queue) for _ in range(24)] == list(range(24))
    assert requests["wait"] <= 12
    with pytest.raises(QueueEmpty):
        take(queue, timeout=0.01)
    assert requests["take"] == 24


def test_a_backlog_that_has_gone_costs_one_take(oarlock_member, requests):
    queue = oarlock_member.client.queue("q", int)
    queue.put_many(range(100))
    take(queue)
    queue.clear()
    for _ in range(2):
        with pytest.raises(QueueEmpty):
            take(queue, timeout=0.01)
    assert requests["take"] == 2
