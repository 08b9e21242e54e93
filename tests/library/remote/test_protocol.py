"""The client's rules, without sockets: a driver plays a script of responses, on a clock of its own."""

from itertools import permutations
from random import Random

import msgspec
import pytest
from msgspec.structs import replace

import oarlock
from oarlock.errors import WireError
from oarlock.host.addresses import Address
from oarlock.library.exactly_once import Attempts
from oarlock.library.remote.failures import Failure, any_imported
from oarlock.library.remote.interface import Interface
from oarlock.library.remote.lane import Serials
from oarlock.library.remote.messages import ROLLED_BACK, Heartbeat, Query, Result, Submit, Wait, frame
from oarlock.library.remote.protocol.caller import Caller
from oarlock.library.remote.protocol.conversation import LARGE_BYTES, Conversation, Deadlines
from oarlock.library.remote.protocol.failover import Failover, Unavailable, as_heartbeat
from oarlock.library.remote.protocol.seen import Seen
from oarlock.library.remote.protocol.survey import Survey
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.machine.built_in.sessions import Refused
from oarlock.machine.values.calls import decode_call
from tests.library.remote.office import Office

INTERFACE = Interface(Office())
ADD = msgspec.msgpack.encode(("hits.add", ("a", 1)))
CLOSES, IS_SILENT = "the connection ends", "there is no response"
A, B, C = ADDRESSES = [Address(name, 7101, False) for name in "abc"]
OWN = Heartbeat(1, cluster_id=7, index=10, problem="", endpoints=(), history_id=70, level=3)


def nothing_seen() -> Seen:
    return Seen(SchemaGuard(INTERFACE.checksum, INTERFACE.describe))


def opened(id_):
    return Result(msgspec.msgpack.encode(id_), id_)


def recovered(number, parent=OWN):
    ids = {"cluster_id": number, "history_id": number * 10, "parent": parent.history_id}
    return replace(OWN, epoch=number, origin=OWN.history_id, **ids)


class Scripted(Caller):
    """A driver that is its own connection."""

    has_other_members, is_connected, is_closing, is_closed = True, True, False, False

    def __init__(self, *script):
        super().__init__(any_imported, nothing_seen())
        self.script, self.requests, self.left = list(script), [], 0
        self.now, self.conversation = 0.0, Conversation(0.0)

    def time(self):
        return self.now

    elapsed = time

    async def sleep(self, seconds):
        self.now += seconds

    async def connected(self, timeout=None, left=None):
        self.is_closed = False
        return self

    async def exchange(self, request, deadlines, bytes_max):
        self.requests.append(request)
        step = self.script.pop(0)
        step = step(self) if callable(step) else step
        self.is_closed = step is CLOSES
        if step is IS_SILENT:
            self.now = self.conversation.gives_up_at(deadlines)
        return Failure.of(step) if isinstance(step, Exception) else None if isinstance(step, str) else step

    def obstacle(self):
        return ""

    def _leave(self, connection, request, error):
        self.left += 1

    def _after_call(self, connection):
        pass

    def _use_session(self, id_, timeout):
        return Serials(id_)

    def _run(self, session, command, timeout, deadline):
        numbered = session.number(command)
        return Attempts(timeout, deadline).run(lambda *times: self.send_in_session(numbered, *times), self)

    def add(self):
        return finish(self.submit(ADD, 5.0, self.now + 5.0))

    def read(self):
        return finish(self.ask(lambda left: Query(b"", 0.0, left, self.seen.index), 5.0, repeat=True))

    def commands(self):
        """Return the session and the serial number of each command that was sent."""
        calls = [decode_call(each.call) for each in self.requests if isinstance(each, Submit)]
        return [(each.session, each.serial) for each in calls if each.serial]


def finish(coroutine):
    with pytest.raises(StopIteration) as done:
        coroutine.send(None)
    return done.value.value


# ---- Sessions and retries


@pytest.mark.parametrize(
    ("mishap", "left"),
    [
        (CLOSES, 0),
        (IS_SILENT, 1),
        (oarlock.Stopped(), 1),
        (oarlock.Busy("full"), 0),
        (oarlock.RequestTimeout(2.0, True), 0),
    ],
)
def test_a_retry_has_the_same_serial_number(mishap, left):
    client = Scripted(opened(3), mishap, Result(b"1", 9), Result(b"2", 10))
    assert (client.add(), client.add()) == (b"1", b"2")
    assert (client.commands(), client.left) == ([(3, 1), (3, 1), (3, 2)], left)
    assert [each.after for each in client.requests] == [0, 3, 3, 9]


def test_a_command_that_was_certainly_not_executed_gets_a_new_number_or_session():
    client = Scripted(
        CLOSES, opened(3), Refused("no"), oarlock.SessionExpired("gone"), opened(8), Result(b"1")
    )
    assert client.add() == b"1"
    assert client.commands() == [(3, 1), (3, 2), (8, 1)]


@pytest.mark.parametrize(
    "error", [oarlock.SessionExpired("gone"), oarlock.UsageError("no"), oarlock.WrongVersion("no")]
)
def test_a_refused_retry_says_nothing_about_the_first_attempt(error):
    with pytest.raises(oarlock.OutcomeUnknown):
        Scripted(opened(3), CLOSES, error).add()


@pytest.mark.parametrize(
    ("first", "kind"), [(oarlock.Busy("full"), oarlock.Busy), (CLOSES, oarlock.RequestTimeout)]
)
def test_retries_end_with_the_timeout(first, kind):
    client = Scripted(opened(3), first, *[oarlock.Busy("full")] * 20)
    with pytest.raises(kind) as raised:
        client.add()
    assert raised.value.outcome_unknown == (first is CLOSES)
    assert 4.0 <= client.now <= 5.0


def test_a_refusal_that_will_last_is_raised_at_once():
    (full := oarlock.Busy("the disk is full"))._lasting = True
    client = Scripted(opened(3), full)
    with pytest.raises(oarlock.Busy):
        client.add()
    assert client.now == 0


def test_a_session_that_may_have_expired_during_a_freeze_gets_no_command():
    client = Scripted(opened(3), Result(), Result(), opened(8), CLOSES, Result())
    for pause in (0, 40, 70):
        client.now += pause
        client.add()
    assert client.commands() == [(3, 1), (3, 2), (8, 1), (8, 1)]


# ---- Rollbacks

ROLLBACK = replace(Failure.of(oarlock.UsageError("behind")), attributes={ROLLED_BACK: True})


def test_a_rollback_is_remembered_until_the_next_epoch():
    client = Scripted(Result(b"31", 40), ROLLBACK, Result(b"1", 5))
    client.seen.enter(0)
    assert client.read() == b"31"
    for call in (client.read, client.read, client.add):
        with pytest.raises(oarlock.UsageError, match="behind"):
            call()
    assert client.seen.enter(5)
    assert client.read() == b"1"
    assert [each.after for each in client.requests] == [0, 40, 0]


def test_an_answer_from_before_a_restore_does_not_count_in_the_new_epoch():
    client = Scripted(lambda client: client.seen.enter(5) and Result(b"31", 40))
    client.seen.enter(0)
    assert (client.read(), client.seen.index) == (b"31", 0)


# ---- Frames and transfers


def test_responses_are_complete_however_the_stream_is_cut():
    messages = [(2, Result(b"b" * 50)), (0, replace(OWN, schema=5)), (1, Result(b"a"))]
    data = b"".join(frame(*each) for each in messages)
    for size in range(1, len(data) + 1):
        conversation, pieces = Conversation(0.0), [data[at : at + size] for at in range(0, len(data), size)]
        assert [each for piece in pieces for each in conversation.receive(piece, 0.0)] == messages
        assert conversation.schema_checksum == 5
    with pytest.raises(WireError, match="does not speak the client protocol"):
        Conversation(0.0).receive(b"HTTP/1.1 400 Bad Request\r\n", 0.0)


def test_a_query_is_repeated_with_a_warning_if_its_member_fell_silent():
    def falls_silent(caller):
        caller.now = caller.conversation.silent_at()
        return CLOSES

    caller = Scripted(CLOSES, falls_silent, CLOSES, Result(b"a"))
    assert caller.read() == b"a"
    assert [each.may_block for each in caller.requests] == [False, False, True, True]


DEADLINES = Deadlines(idle=2.5, sending=5.5, receiving=65.5)


def test_a_response_may_take_long_while_it_is_arriving_but_heartbeats_extend_no_call():
    conversation, data = Conversation(0.0), frame(1, Result(bytes(1000)))
    for second, limit in (0.0, 2.5), (2.0, 4.5), (4.0, 5.5):
        conversation.receive(frame(0, OWN), second)
        assert (conversation.gives_up_at(DEADLINES), conversation.is_busy(second)) == (limit, False)
    for second in range(4, 100):
        conversation.receive(data[second - 4 : second - 3], second)
        assert conversation.gives_up_at(DEADLINES) == min(second + 2.5, 65.5)
    assert conversation.is_busy(101.0)
    assert not conversation.is_busy(102.0)


def test_requests_behind_a_large_one_get_all_the_time_of_their_call():
    conversation = Conversation(0.0)
    conversation.begin(Wait(bytes(LARGE_BYTES), b"", False, 0, 60.0), 1 << 20)
    assert (conversation.gives_up_at(DEADLINES), conversation.calls) == (2.5, 0)
    number, _ = conversation.begin(Submit(bytes(LARGE_BYTES), 2.0), 1 << 20)
    assert (conversation.gives_up_at(DEADLINES), conversation.calls) == (5.5, 1)
    conversation.end(number)
    assert (conversation.gives_up_at(DEADLINES), conversation.calls) == (2.5, 0)


def test_a_timeout_during_a_transfer_names_the_link_and_keeps_the_connection():
    def trickle(client):
        client.conversation.receive(frame(1, Result())[:5], 4.0)
        return IS_SILENT

    client = Scripted(opened(3), trickle)
    with pytest.raises(oarlock.RequestTimeout, match="may still be applied: data was still in transit"):
        client.add()
    assert (client.left, client.now) == (0, 5.5)


# ---- Handshakes and failover


@pytest.fixture
def failover():
    failover = Failover(nothing_seen(), Random(1), 0.0)
    failover.hear(OWN)
    failover.use(A, 0.0)
    return failover


def test_a_handshake_needs_a_heartbeat_of_a_known_version():
    assert as_heartbeat(OWN, any_imported) is OWN
    assert type(as_heartbeat(Failure.of(oarlock.Busy("full")), any_imported)) is oarlock.Busy
    for notice in (Result(), replace(OWN, version=99)):
        assert type(as_heartbeat(notice, any_imported)) is WireError


def test_a_member_that_is_too_old_is_refused_with_advice():
    refusal = as_heartbeat(replace(OWN, level=0), any_imported)
    assert type(refusal) is oarlock.UsageError
    assert "upgrade the members first" in str(refusal)


@pytest.mark.parametrize(
    ("heartbeat", "kind"),
    [
        (OWN, type(None)),
        (replace(OWN, problem="no quorum", cluster_id=8), Unavailable),
        (replace(OWN, history_id=0), Unavailable),
        (replace(OWN, history_id=71), oarlock.UsageError),
        (replace(OWN, cluster_id=8), oarlock.UsageError),
        (replace(recovered(8), origin=71), oarlock.UsageError),
        (recovered(8), Unavailable),
    ],
)
def test_a_client_stays_in_its_cluster(failover, heartbeat, kind):
    assert isinstance(failover.objection(heartbeat, ADDRESSES), kind)


def test_a_client_follows_a_restore_once_its_own_cluster_is_silent_and_never_returns(failover):
    failover.end_attempt(
        B, failover.objection(replace(OWN, problem="no quorum"), ADDRESSES), "", rejects=False
    )
    assert failover.end_round(ADDRESSES, 0.1, is_trying=False) is None
    assert f"still responds at {B}" in str(failover.objection(recovered(8), ADDRESSES))
    failover.end_attempt(B, ConnectionRefusedError(), "", rejects=False)
    assert failover.objection(recovered(8), ADDRESSES) is None
    assert failover.needs_survey(recovered(8))
    assert not failover.needs_survey(OWN)
    assert failover.hear(recovered(8))
    assert isinstance(failover.objection(OWN, ADDRESSES), oarlock.UsageError)


def test_the_member_that_has_failed_is_tried_last_and_the_pauses_grow(failover):
    assert {tuple(failover.order(ADDRESSES)) for _ in range(20)} == {(B, C, A), (C, B, A)}
    pauses = [failover.pause() for _ in range(8)]
    assert pauses[0] <= 0.02 < 0.25 <= pauses[-1] <= 0.5
    assert not failover.lose(0.5)
    assert failover.pause() >= 0.25
    assert failover.lose(2.0)
    assert failover.pause() <= 0.02


def test_a_rejection_is_reported_once_no_other_member_can_be_expected_to_accept(failover):
    failover.end_attempt(A, oarlock.UsageError(), "the token is wrong", rejects=True)
    failover.end_attempt(B, Unavailable(), "no quorum", rejects=False)
    failover.end_attempt(C, TimeoutError(), "no response", rejects=False)
    assert failover.end_round(ADDRESSES, 10.0, is_trying=False) is None
    failover.end_attempt(B, TimeoutError(), "no response", rejects=False)
    assert failover.end_round(ADDRESSES, 12.0, is_trying=False) is None
    assert f"{A}: the token is wrong" in str(failover.end_round(ADDRESSES, 13.5, is_trying=False))


# ---- Surveys


def survey_of(*answers, thorough=False):
    survey = Survey(ADDRESSES, 0.0, thorough=thorough)
    for address, answer in zip(ADDRESSES, answers, strict=False):
        survey.record(address, answer)
    return survey


def test_a_silent_endpoint_does_not_delay_a_majority():
    assert survey_of(OWN, replace(OWN, history_id=0)).is_decided(0.0)
    assert survey_of(OWN, None, None).is_decided(0.0)
    for undecided in (survey_of(OWN, None), survey_of(OWN, replace(OWN, contested=True))):
        assert not undecided.is_decided(0.2)
        assert undecided.is_decided(0.25)
    assert not survey_of(OWN, OWN, thorough=True).is_decided(100.0)


@pytest.mark.parametrize(
    "answers",
    [
        (OWN, OWN, replace(OWN, cluster_id=8)),
        (OWN, OWN, replace(OWN, history_id=71)),
        (OWN, replace(OWN, history_id=0), replace(OWN, history_id=71)),
        (recovered(8), recovered(9), recovered(10)),
        (OWN, recovered(8), recovered(9)),
        (OWN, OWN, replace(recovered(8), origin=71, parent=0)),
    ],
)
def test_unrelated_clusters_and_siblings_conflict_in_any_order(answers):
    for order in permutations(answers):
        conflict = survey_of(*order).conflict()
        assert all(str(each) in str(conflict) for each in ADDRESSES)


@pytest.mark.parametrize(
    ("former", "successor"),
    [(OWN, replace(recovered(8), parent=0)), (recovered(8), recovered(9, parent=recovered(8)))],
)
def test_a_successor_is_preferred_with_a_warning(former, successor):
    survey = survey_of(former, former, successor)
    assert (survey.conflict(), survey.preferred()) == (None, [C, A, B])
    assert f"{A}, {B} (cluster" in survey.warning()


def test_a_member_that_cannot_serve_does_not_count():
    survey = survey_of(OWN, OWN, replace(OWN, cluster_id=8, problem="no quorum"))
    assert (survey.conflict(), survey.warning(), survey.preferred()) == (None, "", [A, B])
