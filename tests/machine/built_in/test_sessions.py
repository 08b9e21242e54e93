"""In a session, each command is executed exactly once, however often it is sent."""

import random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oarlock.errors import Busy, CommandFailed, IncompatibleCode, SessionExpired, UsageError
from oarlock.machine import Command, StateMachine, command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in import sessions
from oarlock.machine.built_in.sessions import Refused, encode_close, encode_keep_alive, encode_open
from oarlock.machine.values.calls import Call, encode_call
from tests.settings import scaled


class Ledger(StateMachine):
    """Records every execution."""

    def __init__(self) -> None:
        self.notes: list[str] = []

    @command
    def note(self, text: str) -> int:
        self.notes.append(text)
        return len(self.notes)

    @command
    def refuse(self, text: str) -> None:
        self.notes.append(text)
        raise ValueError(text)

    @command
    def odd(self) -> Any:
        self.notes.append("odd")
        return object()

    @command
    def big(self, size: int) -> bytes:
        self.notes.append("big")
        return bytes(size)

    @command
    def shown(self) -> list[str]:
        return self.notes

    def snapshot(self) -> list[str]:
        return self.notes

    def restore(self, notes: list[str]) -> None:
        self.notes = notes


class Member:
    """A member to which the test passes commands, each with the next index and a time."""

    def __init__(self) -> None:
        self.ledger = Ledger()
        self.adapter = MachineAdapter(self.ledger)
        self.time = 0

    def apply(self, data: bytes, request: Any = True) -> Any:
        index = self.adapter.applied_index + 1
        [result] = self.adapter.apply([Command(index, 1, data, request, self.time)], index)
        return result

    def open(self, timeout: int = 1000) -> int:
        id_ = self.apply(encode_open(timeout))
        assert type(id_) is int
        return id_

    def note(self, session: int, serial: int, lowest: int = 1, text: str = "") -> Any:
        return self.apply(
            call(Ledger.note, text or str(serial), session=session, serial=serial, lowest=lowest)
        )

    def restored(self) -> Member:
        """Create another member from this one's snapshot."""
        other = Member()
        capture = self.adapter.capture()
        other.adapter.install(other.adapter.prepare(capture.chunks()), self.adapter.applied_index)
        other.time = self.time
        return other


def call(function: Any, *args: Any, **place: int) -> bytes:
    return encode_call(function, args, {}, **place)


@pytest.fixture
def member() -> Member:
    return Member()


def test_a_repeated_command_is_answered_again_but_not_executed(member: Member) -> None:
    session = member.open()
    assert [member.note(session, 1), member.note(session, 1), member.note(session, 2)] == [1, 1, 2]
    assert member.ledger.notes == ["1", "2"]


def test_the_id_of_a_session_is_the_index_at_which_it_was_opened(member: Member) -> None:
    member.apply(call(Ledger.note, "before"))
    assert member.open() == 2
    assert member.open() == 3


def test_commands_of_one_session_may_arrive_in_any_order(member: Member) -> None:
    session = member.open()
    assert [member.note(session, serial) for serial in (3, 1, 2, 1, 3)] == [1, 2, 3, 2, 1]
    assert member.ledger.notes == ["3", "1", "2"]


def test_commands_outside_sessions_are_executed_each_time(member: Member) -> None:
    data = call(Ledger.note, "x")
    assert [member.apply(data), member.apply(data)] == [1, 2]


def test_a_repeated_command_raises_the_same_exception(member: Member) -> None:
    session = member.open()
    for _ in range(2):
        failure = member.apply(call(Ledger.refuse, "no", session=session, serial=1, lowest=1))
        assert isinstance(failure, CommandFailed)
        assert str(failure) == "ValueError: no"
    for _ in range(2):
        unfit = member.apply(call(Ledger.odd, session=session, serial=2, lowest=1))
        assert isinstance(unfit, UsageError)
        assert "cannot be returned" in str(unfit)
    assert member.ledger.notes == ["no", "odd"]


def test_a_repeated_command_returns_the_original_result(member: Member) -> None:
    session = member.open()
    data = call(Ledger.shown, session=session, serial=1, lowest=1)
    first = member.apply(data)
    first.append("changed by the caller")
    member.note(session, 2)
    assert member.apply(data) == []
    assert member.ledger.notes == ["2"]


def test_an_acknowledged_command_is_forgotten_but_never_executed_again(member: Member) -> None:
    session = member.open()
    for serial in (1, 2, 3):
        member.note(session, serial)
    assert member.note(session, 4, lowest=3) == 4
    for serial in (1, 2):
        late = member.note(session, serial)
        assert isinstance(late, UsageError)
        assert "late" in str(late)
    assert member.note(session, 3) == 3
    assert member.ledger.notes == ["1", "2", "3", "4"]


@pytest.mark.parametrize(("serial", "lowest"), [(0, 0), (1, 2), (5, 0), (-1, -1), (3, -2)])
def test_contradictory_serial_numbers_are_refused(member: Member, serial: int, lowest: int) -> None:
    session = member.open()
    assert isinstance(member.note(session, serial, lowest), UsageError)
    assert member.ledger.notes == []


def test_a_command_in_an_unknown_session_is_not_executed(member: Member) -> None:
    assert isinstance(member.note(77, 1), SessionExpired)
    assert isinstance(member.apply(encode_keep_alive(77)), SessionExpired)
    assert member.ledger.notes == []


def test_closing_a_session_twice_is_harmless(member: Member) -> None:
    session = member.open()
    assert member.apply(encode_close(session)) is None
    assert member.apply(encode_close(session)) is None
    assert isinstance(member.note(session, 1), SessionExpired)


def test_a_session_expires_after_its_timeout_without_use(member: Member) -> None:
    session, other = member.open(1000), member.open(5000)
    member.time = 1000
    assert member.note(session, 1) == 1
    member.time = 2000
    assert member.note(session, 2) == 2
    member.time = 3001
    assert isinstance(member.note(session, 2), SessionExpired)
    assert member.note(other, 1, text="other") == 3
    assert member.ledger.notes == ["1", "2", "other"]


def test_a_keep_alive_command_prevents_expiry(member: Member) -> None:
    session = member.open(1000)
    for time in range(0, 5000, 900):
        member.time = time
        assert member.apply(encode_keep_alive(session)) is None
    assert member.note(session, 1) == 1


def test_every_command_removes_expired_sessions(member: Member) -> None:
    """So all members have the same sessions at every index."""
    member.open(10)
    member.time = 11
    member.apply(call(Ledger.note, "x"))
    assert len(member.adapter.sessions) == 0


def test_a_decreasing_time_is_ignored(member: Member) -> None:
    member.time = 5000
    session = member.open(1000)
    member.time = 0
    assert member.note(session, 1) == 1
    member.time = 6000
    assert member.note(session, 1) == 1


def test_at_the_limit_only_new_sessions_are_refused(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 3)
    ids = [member.open(100) for _ in range(3)]
    assert isinstance(member.apply(encode_open(100)), Busy)
    assert [member.note(id_, 1) for id_ in ids] == [1, 2, 3]
    member.apply(encode_close(ids[0]))
    assert type(member.apply(encode_open(100))) is int


def test_too_many_unacknowledged_commands_are_refused_permanently(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "OUTSTANDING_MAX", 3)
    session = member.open()
    assert [member.note(session, serial) for serial in (1, 2, 3)] == [1, 2, 3]
    assert isinstance(member.note(session, 4), Busy)
    assert member.note(session, 2) == 2
    assert member.note(session, 5, lowest=3) == 4
    assert isinstance(member.note(session, 4), Busy), "it was told so, and is not executed later"
    assert [isinstance(member.note(session, n), Busy) for n in (6, 7, 8)] == [True, True, True]
    assert isinstance(member.note(session, 9), SessionExpired)
    assert isinstance(member.note(session, 1), SessionExpired)
    assert member.ledger.notes == ["1", "2", "3", "5"]


def test_the_size_of_a_sessions_results_is_limited(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "OUTCOME_BYTES_MAX", 1000)
    session = member.open()

    def big(serial: int, lowest: int) -> Any:
        return member.apply(call(Ledger.big, 600, session=session, serial=serial, lowest=lowest))

    assert [big(1, 1), big(2, 1)] == [bytes(600), bytes(600)]
    assert isinstance(big(3, 1), Busy)
    assert big(4, 3) == bytes(600)
    assert member.ledger.notes == ["big"] * 3


@pytest.mark.slow
def test_the_size_of_all_results_is_limited(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ten thousand sessions, each within its own limit, would need too much memory."""
    monkeypatch.setattr(sessions, "ALL_OUTCOMES_BYTES_MAX", 10_000)
    ids = [member.open() for _ in range(20)]
    answers = [member.apply(call(Ledger.big, 900, session=id_, serial=1, lowest=1)) for id_ in ids]
    assert answers[:10] == [bytes(900)] * 10
    assert all(isinstance(answer, Busy) for answer in answers[10:])
    assert isinstance(member.note(ids[10], 1), Busy), "it was told so, and is not executed later"
    member.note(ids[0], 2, lowest=2)
    assert member.apply(encode_close(ids[1])) is None
    assert type(member.note(ids[11], 2)) is int, "there is room again"
    for serial in range(3, 300):
        for id_ in ids:
            member.note(id_, serial)
    assert member.adapter.sessions.size < 2 * 10_000 + 2000
    assert any(isinstance(member.note(id_, 300), SessionExpired) for id_ in ids)
    kept = [one.size for one in member.adapter.sessions._sessions.values()]
    assert member.adapter.sessions.size == sum(kept) == member.restored().adapter.sessions.size
    member.time += 10_000
    member.open()
    assert member.adapter.sessions.size == 0


def test_the_text_of_an_exception_does_not_affect_the_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """The text may differ between members: with the version of Python, or with the address of an object."""
    monkeypatch.setattr(sessions, "OUTCOME_BYTES_MAX", 3000)
    members = [Member(), Member()]
    results = []
    for member, text in zip(members, ("short", "long" * 1000), strict=True):
        session = member.open()
        results.append(
            [
                type(member.apply(call(Ledger.refuse, text, session=session, serial=serial, lowest=1)))
                for serial in range(1, 9)
            ]
        )
    assert results[0] == results[1] == [CommandFailed] * 5 + [Refused] * 3
    assert members[0].adapter.sessions.size == members[1].adapter.sessions.size
    assert len(str(members[1].apply(call(Ledger.refuse, text, session=1, serial=1, lowest=1)))) == 500


def test_closed_sessions_use_no_memory(member: Member) -> None:
    for _ in range(2000):
        member.apply(encode_close(member.open(100_000)))
    assert len(member.adapter.sessions._due) <= 101


@pytest.mark.parametrize("timeout", [0, -1, sessions.TIMEOUT_MAX_MS + 1, 1.5, "1", None, True])
def test_an_invalid_timeout_is_refused_before_and_after_it_is_logged(timeout: Any) -> None:
    with pytest.raises(UsageError):
        encode_open(timeout)
    raw = msgspec.Raw(msgspec.msgpack.encode(timeout))
    result = Member().apply(msgspec.msgpack.encode(Call("session/open", [raw])))
    assert isinstance(result, UsageError)
    assert isinstance(Member().apply(msgspec.msgpack.encode(["session/open", []])), UsageError)


def test_results_are_not_copied_on_other_members(member: Member) -> None:
    session = member.open()
    data = call(Ledger.note, "x", session=session, serial=1, lowest=1)
    assert member.apply(data, None) is None
    assert member.apply(data, None) is None
    assert member.apply(data) == 1


def test_a_repeated_command_that_the_class_no_longer_has_is_an_error(member: Member) -> None:
    session = member.open()
    member.note(session, 1)
    del member.adapter.commands.by_name["note"]
    assert isinstance(member.note(session, 1), UsageError)
    with pytest.raises(IncompatibleCode):
        member.note(session, 2)


def test_the_stored_form_of_commands_in_sessions_never_changes() -> None:
    """If this test has to change, existing logs can no longer be read."""
    decode = msgspec.msgpack.decode
    assert decode(call(Ledger.note, "x")) == ["note", ["x"]]
    assert decode(call(Ledger.note, "x", session=7, serial=5, lowest=3)) == ["note", ["x"], 7, 5, 3]
    assert decode(encode_open(30)) == ["session/open", [30], 0, 0, 0]
    assert decode(encode_keep_alive(7)) == ["session/keep-alive", [], 7, 0, 0]
    assert decode(encode_close(7)) == ["session/close", [], 7, 0, 0]


# ---- Comparison with a model


class Model:
    """The simplest implementation of sessions: it keeps all outcomes forever."""

    def __init__(self) -> None:
        self.executed: list[str] = []
        self.sessions: dict[int, dict[str, Any]] = {}

    def advance(self, now: int) -> None:
        for id_, one in list(self.sessions.items()):
            if one["used"] + one["timeout"] < now:
                del self.sessions[id_]

    def note(self, id_: int, serial: int, lowest: int, now: int) -> Any:
        one = self.sessions.get(id_)
        if one is None:
            return SessionExpired
        one["used"] = now
        if not 0 < lowest <= serial:
            return UsageError
        one["lowest"] = max(one["lowest"], lowest)
        if serial < one["lowest"]:
            return UsageError
        if serial not in one["outcomes"]:
            self.executed.append(f"{id_}/{serial}")
            one["outcomes"][serial] = len(self.executed)
        return one["outcomes"][serial]


steps = st.lists(
    st.tuples(
        st.sampled_from(["open", "note", "note", "note", "note", "alive", "close", "wait", "restore"]),
        st.integers(0, 3),
        st.integers(0, 6),
        st.integers(0, 6),
    ),
    max_size=60,
)


@pytest.mark.slow
@settings(max_examples=scaled(100, nightly=300), deadline=None)
@given(steps)
def test_sessions_behave_like_a_simple_model_for_random_commands(
    plan: list[tuple[str, int, int, int]],
) -> None:
    members, model = [Member(), Member()], Model()
    ids: list[int] = [999]
    for what, which, first, second in plan:
        now = members[0].time
        id_ = ids[-1 - which % len(ids)]
        if what == "wait":
            for member in members:
                member.time += first * 5
            continue
        if what == "restore":
            members[1] = members[0].restored()
            continue
        model.advance(now)
        if what == "open":
            data, expected = encode_open(20 + first), members[0].adapter.applied_index + 1
            model.sessions[expected] = {"used": now, "timeout": 20 + first, "lowest": 1, "outcomes": {}}
            ids.append(expected)
        elif what == "note":
            data = call(Ledger.note, f"{id_}/{first}", session=id_, serial=first, lowest=second)
            expected = model.note(id_, first, second, now)
        elif what == "alive":
            data, expected = encode_keep_alive(id_), None
            if id_ in model.sessions:
                model.sessions[id_]["used"] = now
            else:
                expected = SessionExpired
        else:
            data, expected = encode_close(id_), None
            model.sessions.pop(id_, None)
        for member in members:
            result = member.apply(data)
            assert (type(result) if isinstance(expected, type) else result) == expected
    one, other = members
    assert one.ledger.notes == other.ledger.notes == model.executed
    assert len(set(model.executed)) == len(model.executed)
    assert one.adapter.sessions.records() == other.adapter.sessions.records()
    assert one.adapter.sessions.now == other.adapter.sessions.now
    assert [record.id for record in one.adapter.sessions.records()] == sorted(model.sessions)


@pytest.mark.slow
def test_commands_run_once_although_the_network_repeats_and_reorders_them() -> None:
    """Like a real client, this one sends several commands at a time, and repeats those without an answer."""
    for seed in range(scaled(5, nightly=20)):
        dice = random.Random(seed)
        member = Member()
        session = member.open(10**6)
        waiting: list[bytes] = []
        answers: dict[int, Any] = {}
        sent = 0
        while len(answers) < 100:
            outstanding = [serial for serial in range(1, sent + 1) if serial not in answers]
            if sent < 100 and len(outstanding) < 8:
                sent += 1
                outstanding.append(sent)
            serial = dice.choice(outstanding)
            place = {"session": session, "serial": serial, "lowest": outstanding[0]}
            waiting.append(call(Ledger.note, str(serial), **place))
            dice.shuffle(waiting)
            data = waiting.pop() if dice.random() < 0.5 else dice.choice(waiting)
            result = member.apply(data)
            serial = msgspec.msgpack.decode(data)[3]
            if not isinstance(result, UsageError) and dice.random() < 0.5:
                assert answers.setdefault(serial, result) == result
        assert sorted(map(int, member.ledger.notes)) == list(range(1, 101))
        assert {int(text): place for place, text in enumerate(member.ledger.notes, 1)} == answers
