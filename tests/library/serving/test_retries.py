"""A client's retries and reads while the leader's entries wait for a slow link."""

import asyncio

import msgspec
import pytest

from oarlock.errors import CommandFailed, RequestTimeout
from oarlock.machine.values.calls import Call, encode_decoded
from oarlock.raft.backlog import overtake
from tests.harness.members import Members
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow

STABLE = {"election_timeout": 10.0}
"""A busy machine must not cause an election, which would end the attempts that the leader holds back."""


class SlowLinks:
    """Holds back the entries of a leader, and lets the other messages overtake them."""

    def __init__(self, runtime):
        self._loop, self._send, self._held = runtime._ready_loop, runtime._ready_loop.send, []
        self._loop.send = self._hold

    def _hold(self, messages):
        for message in messages:
            ahead, in_order = overtake([message])
            self._send(ahead)
            self._held += in_order

    def release(self):
        self._loop.send = self._send
        self._send(self._held)


async def first_attempt(members: Members, amount: int, *, expiring: bool = False):
    """Return a leader, its slow links, and a function that repeats a command that has timed out."""
    # A read waits one election timeout for an expiry, so a long one would make that test slow.
    await members.start("abc", **{"election_timeout": 2.0} if expiring else STABLE)
    [leader] = [each for each in members.running.values() if each.status().role == "leader"]
    frontend, session = leader._access.frontend, await leader.session()
    if expiring:
        await leader.submit(leader.machine.settings.set, "key", 1, 0.001)
    links = SlowLinks(frontend.runtime)
    await until(lambda: frontend.runtime.has_backlog)
    arguments = [msgspec.Raw(msgspec.msgpack.encode(each)) for each in ("key", amount)]
    call = Call("spend", arguments, session=session.id, serial=1, lowest=1)

    def attempt(timeout):
        return frontend.send(call, encode_decoded(call), timeout)

    with pytest.raises(RequestTimeout):
        await attempt(0.01)
    return frontend.runtime, links, attempt


@pytest.mark.parametrize("amount", [0, 10**9])
async def test_a_retry_waits_for_the_first_attempt_and_gets_its_outcome(
    members: Members, amount: int
) -> None:
    runtime, links, attempt = await first_attempt(members, amount)
    logged = runtime.raft.log.last_index
    for _ in range(3):
        with pytest.raises(RequestTimeout) as raised:
            await attempt(0.01)
        assert raised.value.outcome_unknown
    retry = asyncio.ensure_future(attempt(PATIENCE))
    await asyncio.sleep(0)
    links.release()
    if amount:
        with pytest.raises(CommandFailed, match="Overdrawn"):
            await retry
    else:
        assert msgspec.msgpack.decode(await retry) == 0
    later = runtime.raft.log.slice(logged, runtime.raft.log.last_index)
    assert sum(b"spend" in entry.data for entry in later) == 1


@pytest.mark.slow
async def test_a_read_does_not_wait_for_an_expiry_to_be_logged_behind_a_backlog(members: Members) -> None:
    runtime, links, _ = await first_attempt(members, 0, expiring=True)
    [leader] = [each for each in members.running.values() if each.is_leader]
    assert await leader.query(leader.machine.settings.get, "other") is None
    assert runtime.commit_index < runtime.raft.log.last_index
    links.release()


@pytest.mark.slow
async def test_clients_leave_a_follower_whose_commands_keep_waiting_for_its_link(members: Members) -> None:
    await members.start("abc", **STABLE)
    name, slow = next(each for each in members.running.items() if not each[1].is_leader)
    client = members.connect(name)
    await client.wait_for_leader()
    slow._access.started().raft.slow_forwarding.persists = lambda now: True
    await until(lambda: client.endpoint not in (None, members.urls[name]))
