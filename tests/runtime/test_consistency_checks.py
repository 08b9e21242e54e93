"""Members compare parts of their data with notes, which travel outside the log."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from oarlock.raft import Configuration, Member
from oarlock.runtime.consistency_checks import ConsistencyChecks
from oarlock.runtime.out_of_band import OutOfBandChannel, out_of_band_group
from oarlock.transport import ChannelNetwork
from tests.polling import until

GROUP = 1
PART = b"part"


class One:
    """A member with one value, which may come later."""

    def __init__(self, node_id: int, value: bytes | None, timeout: float) -> None:
        self.node_id = node_id
        self.configuration = Configuration((1, 2, 3), members=tuple(Member(each, "") for each in (1, 2, 3)))
        self.value = value
        self.found: list[Mapping[int, bytes]] = []
        self.out_of_band: OutOfBandChannel
        self.timeout = timeout
        self.checks: ConsistencyChecks

    async def read(self, part: bytes) -> bytes | None:
        assert part == PART
        return self.value

    async def start(self, network: ChannelNetwork) -> None:
        transport = network.transport(1, self.node_id)
        transport.set_members(out_of_band_group(GROUP), self.configuration.members)
        await transport.start()
        self.out_of_band = OutOfBandChannel(transport, GROUP, self.node_id)
        self.out_of_band.open()
        self.checks = ConsistencyChecks(
            self, self.read, lambda part, values: self.found.append(dict(values)), self.timeout
        )


@asynccontextmanager
async def members(*values: bytes | None, timeout: float = 60.0) -> AsyncIterator[list[One]]:
    network = ChannelNetwork()
    made = [One(node_id, value, timeout) for node_id, value in enumerate(values, 1)]
    for one in made:
        await one.start(network)
    tasks = [asyncio.create_task(one.checks.run()) for one in made]
    yield made
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_every_member_gets_all_values_once_the_last_one_has_its_own() -> None:
    async with members(b"a", b"b", None) as (first, second, third):
        assert first.checks.ask(PART)
        await until(lambda: len(third.checks) == 1)
        assert not first.found
        third.value = b"a"
        await until(lambda: all(one.found for one in (first, second, third)))
        assert all(one.found == [{1: b"a", 2: b"b", 3: b"a"}] for one in (first, second, third))
        assert not second.checks.ask(PART), "each part is compared once"


async def test_members_that_say_nothing_are_not_waited_for_forever() -> None:
    async with members(b"a", b"a", timeout=0.2) as (first, second):
        second.checks.ask(PART)
        await until(lambda: bool(first.found and second.found))
        assert first.found == second.found == [{1: b"a", 2: b"a"}]


async def test_unknown_notes_and_senders_are_ignored() -> None:
    async with members(b"a", b"a", b"a") as (first, second, third):
        for note in (b"", b"\x91\x01", bytes(2 << 20)):
            second.out_of_band.send(note, [1])
        second.checks._on_payload(9, b"\x92\xc4\x01a\xc4\x01b")
        first.checks.ask(PART)
        await until(lambda: all(one.found for one in (first, second, third)))
        assert [len(one.checks) for one in (first, second, third)] == [0, 0, 0]
