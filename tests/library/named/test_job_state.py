"""Jobs, consumers and channels in the state machine, under random commands, snapshots and restores."""

from random import Random

import msgspec
import pytest

from oarlock.batteries import Full, intake
from oarlock.library.named.state import channels, job_queue, queue_kind
from oarlock.library.named.state.job_messages import Batch, Listed, Messages, Page, Report, Taken
from oarlock.library.named.state.job_queue import History
from oarlock.library.named.state.kinds import ITEM_BYTES
from oarlock.library.named.state.structures import Structures
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in import timeline
from oarlock.machine.clock import QueryClock
from oarlock.machine.encoding.incremental import freeze
from oarlock.machine.values.calls import encode_call
from tests.machine.snapshots.format_5_jobs import CONSUMER, JOBS

STATES = "waiting", "delayed", "running", "dead"


class Member:
    """A state machine without a cluster. With a small `step`, it changes many items' states lazily."""

    def __init__(self, level=3, step=1000):
        self.adapter, self.index, self.time = MachineAdapter(Structures()), 0, 0
        self.adapter.extensions.enable(level)
        self.adapter.extensions.cleanup.step = step
        self.machine = self.adapter.machine

    def run(self, name, *arguments, after=0):
        self.index, self.time = self.index + 1, self.time + after
        is_ours = hasattr(Structures, name)
        call = (
            encode_call(getattr(Structures, name), arguments, {})
            if is_ours
            else msgspec.msgpack.encode((name, arguments))
        )
        [result] = self.adapter.apply([Command(self.index, 1, call, True, self.time)], self.index)
        if isinstance(result, Exception):
            raise result.__cause__ or result
        return result

    def ask(self, name, *arguments):
        return self.adapter.read(
            lambda: getattr(self.machine, name)(*arguments), QueryClock(self.time / 1000)
        )

    def pages(self, state):
        page = self.ask("queue_jobs", "q", state)
        yield page.jobs
        while page.next is not None:
            yield (page := self.ask("queue_jobs", "q", state, page.next)).jobs

    def ids(self, state):
        return [each.history.job for page in self.pages(state) for each in page]

    def entries(self):
        """Return the jobs as a snapshot has them, which does not depend on any index."""
        found = self.machine._structures.get("q")
        return [] if found is None else found.battery.snapshot().entries

    def restart(self):
        capture = self.adapter.capture()
        self.adapter.install(self.adapter.prepare([b"".join(capture.chunks())]), self.index)
        capture.close()


class Calls:
    """Draws commands that often concern existing jobs, tokens and consumers."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.taken, self.consumers, self.serial = [Taken(1, b"", 1, "q", 1)], [0], 0

    def note(self, name, result):
        if name == "consumer_open":
            self.consumers.append(result)
        self.taken += result.jobs if isinstance(result, Batch) else [result] * isinstance(result, Taken)

    def of_0_3(self):
        choose = self.random.choice
        token = self.random.randrange(1, 25)
        return choose(
            (
                *[("queue_put", "q", b"old", choose((0, 1)), choose((0.0, 0.0, 0.5)))] * 4,
                *[("queue_get", "q", 0.3, choose((1, 2)))] * 3,
                ("queue_give_back", "q", token, choose((None, 0.0, 0.4))),
                ("queue_bury", "q", token),
                ("queue_done", "q", token),
                ("queue_retry_dead", "q"),
            )
        )

    def any(self, jobs):
        choose = self.random.choice
        taken, consumer, job = choose(self.taken[-8:]), choose(self.consumers[-3:]), choose([0, *jobs])
        outcome = choose(("done", "retry", "refund", "bury", "bury"))
        report = Report(
            "q", taken.token, outcome, choose((0, taken.job)), choose((None, 0.0, 0.4)), "é" * (job % 9)
        )
        keys = [choose((None, None, "a", "b", "ü")) for _ in range(4)]
        self.serial += 1
        cursors = {"c": self.random.randrange(30)}
        rare = choose(
            (("queue_clear_dead", "q"), ("queue_retry_dead", "q"), ("consumer_close", consumer, True))
        )
        return choose(
            (
                *(self.of_0_3(), rare, ("queue_retry", "q", job), ("queue_delete", "q", job)),
                ("queue_add_all", "q", [b"x"] * 4, keys, choose((0, 1)), choose((0.0, 0.5))),
                ("queue_take", "q", 0.3, choose((1, 3)), "w"),
                *[("job_report", report)] * 3,
                *[
                    (
                        "consumer_take",
                        ["q"],
                        consumer,
                        self.serial,
                        3,
                        1,
                        [("q", taken.token, report.job)],
                        cursors,
                    )
                ]
                * 2,
                choose((("consumer_open", "w", 1.0), ("consumer_renew", consumer))),
                ("consumer_undo", consumer, self.serial - self.random.randrange(3)),
                (choose(("consumer_subscribe", "consumer_subscribe", "consumer_unsubscribe")), consumer, "c"),
                ("channel_broadcast", "c", b"m"),
            )
        )


@pytest.fixture
def small(monkeypatch):
    monkeypatch.setattr(timeline, "RUN_MAX", 4)
    monkeypatch.setattr(intake, "PIECE", 1)
    monkeypatch.setattr(queue_kind, "PAGE_JOBS", 3)
    monkeypatch.setattr(queue_kind, "_PAGE_VISITS", 5)
    monkeypatch.setattr(channels, "MESSAGES_MAX", 3)


def check_indexes(member):
    entries, time = member.entries(), member.time / 1000
    for state in STATES:
        assert sorted(member.ids(state)) == sorted(each.job for each in entries if each.state(time) == state)
    for entry in entries:
        [found] = member.ask("queue_job", "q", entry.job).jobs
        assert (found.history.job, found.state, found.attempts) == (
            entry.job,
            entry.state(time),
            entry.attempts,
        )
    assert len({each.job for each in entries}) == len(entries)
    assert member.ask("queue_waiting", "q") == len(member.ids("waiting"))
    assert member.machine._bytes == sum(ITEM_BYTES + len(each.item) + each.past().size for each in entries)
    keys = [each.past().key for each in entries if each.past().key]
    assert len(keys) == len(set(keys))
    if entries:
        assert sorted(keys) == sorted(member.machine._structures["q"].battery.keys)


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_members_agree_and_every_index_matches_the_entries(seed, small):
    calls, members = Calls(seed), [Member(2, step) for step in (1000, 0, 0)]
    eager, lazy, restarting = members
    for number in range(400):
        call = calls.of_0_3() if number < 60 else calls.any([each.job for each in eager.entries()])
        call = {60: ("oarlock/enable", 3), 300: ("oarlock/begin_epoch", 7, 1, 10**15)}.get(number, call)
        after = calls.random.choice((0, 0, 1, 10, 150))
        before, (frozen, reading) = lazy.machine.snapshot().rows, freeze(lazy.machine)
        [result, *others] = [each.run(*call, after=after) for each in members]
        assert (frozen.size, list(frozen.items)) == (len(before), before)
        reading.clear()
        calls.note(call[0], result)
        if number % 7 == 0:
            restarting.restart()
        assert others == [result, result]
        assert eager.machine.snapshot() == lazy.machine.snapshot() == restarting.machine.snapshot()
        if number >= 60 and number % 3 == 0:
            check_indexes(lazy)
            for state in STATES:
                assert eager.ids(state) == lazy.ids(state) == restarting.ids(state)


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
def test_a_job_that_keeps_its_state_is_listed_once_while_others_change(state, small):
    calls, member, compared = Calls(state), Member(step=0), 0

    def places():
        return {
            (each.job, each.id, each.token * (state == "running"))
            for each in member.entries()
            if each.state(member.time / 1000) == state
        }

    def change():
        call = calls.any([each.job for each in member.entries()])
        calls.note(call[0], member.run(*call, after=10))

    for _ in range(150):
        change()
        stayed, listed = places(), []
        for page in member.pages(state):
            listed += (each.history.job for each in page)
            change()
            stayed &= places()
        assert all(listed.count(job) == 1 for job, *_ in stayed)
        compared += len(stayed)
    assert compared > 50


def test_an_id_is_not_reused_after_a_delete_a_clear_or_a_restore():
    member, ids = Member(), []
    for ending in (("delete", "q"), ("queue_clear", "q"), ("delete", "q")):
        ids += member.run("queue_add_all", "q", [b"x"] * 3, [None] * 3)
        member.run(*ending)
    backup = Member()
    backup.run("oarlock/begin_epoch", 7, 1, 10**15)
    ids.append(backup.run("queue_add", "q", b"x"))
    assert ids == sorted(set(ids))


def test_a_late_acknowledgement_does_not_end_a_job_that_a_restore_has_brought_back():
    member = Member()
    member.run("queue_add", "q", b"x")
    taken = member.run("queue_take", "q", 5.0, None, "w")
    member.run("oarlock/begin_epoch", 7, 1, 10**15)
    assert not member.run("job_report", Report("q", taken.token, "done", taken.job))
    assert member.ids("waiting") == [taken.job]


@pytest.mark.parametrize("level", [2, 3])
@pytest.mark.parametrize("step", [0, 1000])
def test_delayed_items_do_not_hide_the_age_of_the_oldest_waiting_one(level, step):
    member = Member(level, step)
    for _ in range(3 * job_queue._SEARCHED_MAX):
        member.run("queue_put", "q", b"x", 0, 3600.0)
    member.run("queue_put", "q", b"x", 0, 1.0)
    member.run("set_add", "other", "x", after=31_000)
    assert member.ask("structures")[1].oldest == 30


@pytest.mark.parametrize("step", [0, 1000])
@pytest.mark.parametrize("is_dead_letter", [False, True])
def test_a_job_whose_delay_was_cut_short_ages_from_then_on(step, is_dead_letter):
    member = Member(step=step)
    job = member.run("queue_add", "q", b"x", None, 0, 3600.0)
    assert member.run("queue_retry", "q", job, after=10_000)
    if is_dead_letter:
        assert member.run("queue_bury", "q", member.run("queue_take", "q", 5.0, None, "w").token)
        assert member.run("queue_retry_dead", "q") == 1
    for seconds in (30, 7200):
        member.run("set_add", "set", "x", after=10_000 + 1000 * seconds - member.time)
        assert member.ask("structures")[0].oldest == member.ask("overview").structures[0].oldest == seconds
        member.restart()


def test_a_take_that_was_undone_or_overtaken_has_no_effect():
    member = Member()
    consumer = member.run("consumer_open", "w", 5.0)
    member.run("queue_add_all", "q", [b"a", b"b"], [None, None])

    def take(serial):
        return member.run("consumer_take", ["q"], consumer, serial, 1, 1, [], {}).jobs

    [lost] = take(1)
    member.run("consumer_undo", consumer, 1)
    member.run("consumer_undo", consumer, 2)
    assert take(2) == []
    [again] = take(3)
    member.run("consumer_undo", consumer, 2)
    assert (again.job, again.attempt, member.ids("running")) == (lost.job, 1, [lost.job])


def test_the_largest_channel_drops_messages_when_all_together_are_at_their_limit(monkeypatch):
    monkeypatch.setattr(channels, "TOTAL_BYTES_MAX", 10 * (ITEM_BYTES + 1))
    member = Member()
    consumer = member.run("consumer_open", "w", 5.0)
    cursors = {name: member.run("consumer_subscribe", consumer, name) for name in ("events", "control")}
    for name in ["control", *["events"] * 20, "control"]:
        assert member.run("channel_broadcast", name, b"m") == 1
    messages = member.run("consumer_take", [], consumer, 1, 0, None, [], cursors).messages
    assert (messages["control"].first, len(messages["control"].items)) == (0, 2)
    assert messages["events"].first > 10
    member.run("consumer_close", consumer, True)
    assert (member.machine._consumers.channels.by_name, member.machine._consumers.channels._bytes) == ({}, 0)


def test_a_channel_does_not_reuse_a_number_after_it_had_no_subscriber():
    member, cursors = Member(), []
    consumer = member.run("consumer_open", "w", 5.0)
    for _ in range(2):
        cursors.append(member.run("consumer_subscribe", consumer, "c"))
        member.run("channel_broadcast", "c", b"m")
        member.run("consumer_unsubscribe", consumer, "c")
        member.restart()
    assert cursors == [0, 1]


def test_a_batch_beyond_the_capacity_adds_nothing_but_a_duplicate_is_accepted():
    member = Member()
    member.run("queue_limit", "q", 2)
    first = member.run("queue_add", "q", b"x", "k")
    with pytest.raises(Full):
        member.run("queue_add_all", "q", [b"y", b"z"], [None, None])
    member.run("queue_limit", "q", 0)
    member.run("limit", 0)
    assert (member.run("queue_add", "q", b"x", "k"), member.ids("waiting")) == (first, [first])


def test_the_stored_snapshot_keeps_its_histories_consumers_and_messages():
    member = Member()
    member.adapter.install(member.adapter.prepare([JOBS.read_bytes()]), 100)
    member.index, member.time = 100, 1000
    jobs = {state: next(member.pages(state)) for state in STATES}
    found = {
        state: (job.item[8:], job.history.job, job.history.key, job.history.worker, job.history.error)
        for state, [job] in jobs.items()
    }
    assert found == {
        "dead": (b"dead", 1001, "", "host/1", "fatal"),
        "delayed": (b"retried", 1002, "", "host/1", "busy"),
        "running": (b"running", 1003, "a", "host/1", ""),
        "waiting": (b"waiting", 1004, "b", "", ""),
    }
    batch = member.run("consumer_take", [], CONSUMER, 2, 0, None, [], {"news": 0})
    assert (batch.messages["news"].items, member.run("queue_add", "q", b"", "a")) == ([b"hello"], 1003)
    assert not member.run("consumer_renew", CONSUMER, after=600_000)
    assert sorted(member.ids("waiting")) == [1002, 1003, 1004]


def test_the_structs_in_commands_and_results_keep_their_fields():
    structs = Report, Taken, Batch, Messages, Page, Listed, History
    assert [" ".join(each.__struct_fields__) for each in structs] == [
        "queue token outcome job delay error",
        "token item attempt queue job",
        "messages jobs is_complete",
        "first items",
        "time jobs next",
        "state item priority attempts history",
        "job created ready key worker consumer started error failed reported",
    ]
