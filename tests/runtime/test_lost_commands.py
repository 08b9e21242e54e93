"""A command that is lost with one leader after the other is sent ever more slowly, until its timeout."""

import asyncio
from itertools import pairwise

import pytest

import oarlock
from oarlock.library.remote.messages import Result
from oarlock.library.remote.protocol.conversation import Conversation
from oarlock.lost_commands import lost_error
from oarlock.runtime.proposals import Proposals
from tests.library.remote.test_protocol import ADD, CLOSES, Scripted, finish, opened
from tests.runtime.test_proposals import ORIGIN, OTHER, World


def world_with(**options) -> World:
    world = World()
    world.proposals = Proposals(
        ORIGIN, 500, count_max=9, bytes_max=999, batch_bytes_max=120, keeps_order=True, **options
    )
    return world


def lose_leader(world: World) -> None:
    world.sent.clear()
    world.doubtful.clear()
    world.term += 1
    world.proposals.applied({}, [], world.term)
    world.send()


async def test_a_member_doubles_the_pause_from_the_second_loss_on_and_sends_other_commands() -> None:
    clock, times = asyncio.get_running_loop().time, []
    world = world_with(wake=lambda: asyncio.get_running_loop().call_soon(world.send))
    fatal = world.add(timeout=32.0)
    world.send()
    while fatal not in world.answers:
        if fatal in world.doubtful:
            times.append(clock())
            lose_leader(world)
        else:
            await asyncio.sleep(0.01)
    assert [b - a for a, b in pairwise(times)] == pytest.approx([0, 2, 4, 8, 16], abs=0.02)
    assert (world.complaints, world.leader_id) == ([], OTHER)

    world.add(timeout=32.0)
    world.send()
    lose_leader(world)
    lose_leader(world)
    other = world.add()
    world.send()
    assert [*world.doubtful] == [other]
    world.proposals.close()


@pytest.mark.parametrize("losses", [0, 1, 2])
async def test_after_a_transfer_a_member_sends_all_commands_at_once_and_in_order(losses: int) -> None:
    transfers: set[int] = set()
    world = world_with(
        ended_with_transfer=transfers.__contains__,
        is_left_to_caller=lambda request, losses: request.startswith(b"session"),
    )
    commands = [world.add(timeout=32.0)]
    world.send()
    for _ in range(losses):
        lose_leader(world)
    await asyncio.sleep(2.1)
    world.send()
    for number in range(3):
        commands.append(world.add(timeout=32.0, data=b"session %d" % number))
        world.send()
        transfers.add(world.term)
        lose_leader(world)
        assert ([*world.doubtful], world.answers) == (commands, {})
    # The transfers have neither added to the losses nor cleared them.
    lose_leader(world)
    assert [*world.doubtful] == ([] if losses else commands[:1])
    assert [error._losses for [error] in world.answers.values()] == [1, 1, 1]
    world.proposals.close()


async def test_a_stop_counts_only_against_the_command_that_it_has_interrupted() -> None:
    world = world_with(
        ended_with_transfer=lambda term: True,
        was_interrupted=lambda term, command: command.endswith(b"greedy"),
    )
    commands = [world.add(timeout=32.0, data=data) for data in (b"first", b"greedy", b"last")]
    world.send()
    lose_leader(world)
    assert [*world.doubtful] == commands
    lose_leader(world)
    assert [*world.doubtful] == [b"first", b"last"]
    world.proposals.close()


async def test_only_the_commands_of_sessions_in_a_lost_group_go_back_to_their_callers() -> None:
    world = world_with(is_left_to_caller=lambda request, losses: request.startswith(b"session"))
    for data in (b"local 1", b"session 1", b"session 2", b"local 2"):
        world.add(data=data)
    world.send()
    lose_leader(world)
    assert [*world.doubtful] == [b"local 1", b"local 2"]
    assert [(data, error._losses) for data, [error] in world.answers.items()] == [
        (b"session 1", 1),
        (b"session 2", 1),
    ]
    world.proposals.close()


@pytest.mark.parametrize("loss", [CLOSES, lost_error(1)], ids=["its member", "the leader"])
def test_a_session_doubles_the_pause_and_keeps_trying_until_its_timeout(loss) -> None:
    times = []
    client = Scripted(opened(3), *[lambda client: times.append(client.now) or loss] * 9)
    with pytest.raises(oarlock.RequestTimeout, match="lost 6 times"):
        client.submit(ADD, 32.0, 32.0).send(None)
    assert (times, client.now) == ([0, 0, 2, 6, 14, 30], 32)
    assert [each.is_retry for each in client.requests[1:]] == [False] + [True] * 5


def test_a_session_counts_no_loss_for_a_member_that_answers_stopped() -> None:
    times = []

    def on_new_connection(answer):
        def step(client):
            times.append(client.now)
            client.conversation = Conversation(client.now)
            return answer

        return step

    stopped = oarlock.Stopped(outcome_unknown=True)
    answers = [stopped, stopped, CLOSES, stopped, CLOSES, stopped, CLOSES, Result(b"1", 9)]
    client = Scripted(opened(3), *map(on_new_connection, answers))
    assert finish(client.submit(ADD, 32.0, 32.0)) == b"1"
    assert times == [0, 0, 0, 0, 0, 2, 2, 6]


def test_a_command_without_an_answer_counts_no_loss_if_another_on_its_connection_got_stopped() -> None:
    client = Scripted(oarlock.Stopped(), CLOSES)
    for _ in range(2):
        with pytest.raises(oarlock.OutcomeUnknown) as raised:
            finish(client.send(ADD, 5.0))
        assert raised.value._losses == 0
