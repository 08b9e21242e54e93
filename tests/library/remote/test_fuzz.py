"""Seeded fuzzing of the client protocol. Set `SEEDS=20000` for a long run."""

import asyncio
import os
import sys
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

from oarlock.library.remote import messages
from oarlock.library.remote.failures import Failure, known_to
from oarlock.library.remote.messages import Connect, Heartbeat, decode_response, frame
from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.transport import parse_peer_url
from oarlock.wire.framing import FrameKind, FrameReader, encode_frame
from tests.harness.members import Members
from tests.library.remote.office import Office
from tests.polling import PATIENCE

SEEDS = int(os.environ.get("SEEDS", "150"))
TOKEN = "t" * 32
ATOMS = (
    *(None, True, False, 0, 1, 2, -1, 2**63, -(2**63), 0.001, 1e308, float("inf"), float("nan")),
    *("", "a", "b", "a" * 2000, "\0", "os.system", b"", b"\xff", msgspec.msgpack.Ext(7, b"x")),
    *(msgspec.Raw(b"\x91" * depth + b"\x00") for depth in (150, 600, 5000)),
    msgspec.Raw(b"\xa1\xff"),
)
PLAUSIBLE = {"str": ("a", "b"), "K": ("a", "b"), "T": ("a", "b"), "bool": (True, False)}
encode = msgspec.msgpack.encode

_audited: list[list[str]] = []
_EVENTS = {"os.system", "os.exec", "os.posix_spawn", "subprocess.Popen", "pickle.find_class", "import"}
sys.addaudithook(lambda event, _: _audited[0].append(event) if _audited and event in _EVENTS else None)


def value(random: Random, depth: int = 2) -> Any:
    if depth and random.random() < 0.2:
        items = [value(random, depth - 1) for _ in range(random.randrange(4))]
        return items if random.random() < 0.6 else dict(zip("abc", items, strict=False))
    return random.choice(ATOMS)


def call(random: Random, methods: dict[str, Any]) -> bytes:
    """Draw a call that is often valid, so that it reaches the state machine."""
    name = random.choice(
        [*methods, *sorted(MANAGEMENT), "machine/switch", "__init__", "restore", "hits._freeze"]
    )
    parameters = list(methods[name].spec.signature.parameters.values())[1:] if name in methods else [None]
    arguments = [
        random.choice(PLAUSIBLE.get(getattr(each, "annotation", ""), (1, 2, 3)))
        if random.random() < 0.75
        else value(random)
        for each in parameters
    ]
    return encode([name, arguments, *(value(random) for _ in range(random.choice((0, 0, 0, 1, 4))))])


def request(random: Random, methods: dict[str, Any], number: int) -> bytes:
    short, data = random.choice((0.01, 0.0, -1.0, float("nan"))), call(random, methods)
    fields: list[Any] = random.choice(
        [
            *[[1, data, 5.0]] * 4,
            *[[2, data, value(random), 5.0, 0]] * 2,
            [9, data, random.choice((b"", b"x")), random.random() < 0.5, random.choice((0, 2**62)), short],
            [6, value(random), short],
            [12, random.choice(list(methods)), [b'"a"', b"1", b"[" * 5000][: random.randrange(4)], {}, short],
            [random.choice((3, 7, 10, 11)), short],
            [8, b"", short],
            [random.randrange(-1, 15), *(value(random) for _ in range(random.randrange(5)))],
        ]
    )
    payload = damaged(random, encode(fields), 0.1)
    return damaged(random, encode_frame(FrameKind.MESSAGES, number, payload), 0.02)


def damaged(random: Random, data: bytes, probability: float) -> bytes:
    if random.random() >= probability:
        return data
    place = random.randrange(len(data))
    return data[:place] + random.randbytes(random.randrange(3)) + data[place + random.randrange(3) :]


async def exchange(url: str, data: bytes, last: int) -> list[Any]:
    """Send bytes, and return the responses up to the one with the number `last`, or until the end."""
    address, frames, responses = parse_peer_url(url), FrameReader(), []
    reader, writer = await asyncio.open_connection(address.host, address.port)
    writer.write(data)
    with suppress(ConnectionError):
        while chunk := await asyncio.wait_for(reader.read(1 << 16), PATIENCE):
            received = frames.feed(chunk)
            responses += [decode_response(each.payload) for each in received]
            # A damaged length leaves the member waiting for more, which further heartbeats reveal.
            if (
                any(each.group == last for each in received)
                or sum(type(r) is Heartbeat for r in responses) > 1
            ):
                break
    writer.transport.abort()
    return responses


@pytest.mark.slow
@pytest.mark.timeout(3600)
async def test_no_request_stops_a_member_or_runs_code_and_none_works_without_the_token(
    members: Members, tmp_path: Path
) -> None:
    (token := tmp_path / "token").write_text(TOKEN)
    replica = await members.start(token_file=token)
    client = await members.connect(token_file=token)
    methods, url, crashes = replica._access.methods._by_name, members.urls["a"], []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: crashes.append(context))
    events, results = [], 0
    _audited.append(events)
    try:
        for seed in range(SEEDS):
            random = Random(seed)
            requests = b"".join(request(random, methods, number) for number in range(1, 21))
            requests += frame(99, messages.WaitForLeader(PATIENCE))
            greeting = frame(0, Connect(1, 1, random.choice(("", TOKEN[:-1], TOKEN + "t", "\0" * 32))))
            rejected = await exchange(url, random.choice((b"", greeting)) + requests, 99)
            assert all(isinstance(each, Failure) for each in rejected), seed
            responses = await exchange(url, frame(0, Connect(1, 1, TOKEN)) + requests, 99)
            results += sum(isinstance(each, messages.Result) for each in responses)
            assert (replica.failed.done(), replica.status().machine.halted, crashes) == (False, "", []), seed
    finally:
        _audited.clear()
    assert events == []
    assert results > SEEDS
    assert len(replica._adapter.last_run) > 15
    assert isinstance(await client.query(Office.total), int)
    await replica.snapshot()  # whatever was accepted can be stored


def test_no_failure_makes_a_client_run_code() -> None:
    find, events = known_to([Office()]), []
    names = [("os", "system"), ("builtins", "exec"), ("builtins", "SystemExit"), ("antigravity", "Error")]
    names += [
        ("builtins", each) for each in ("OSError", "ExceptionGroup", "UnicodeDecodeError", "SyntaxError")
    ]
    names += [("oarlock.errors", "ChangeRefused"), ("subprocess", "Popen"), (Office.__module__, "Office")]
    _audited.append(events)
    try:
        for seed in range(10 * SEEDS):
            random = Random(seed)
            attributes = {random.choice(("reason", "__class__", "args")): value(random)}
            failure = Failure(*random.choice(names), [value(random) for _ in range(seed % 4)], attributes)
            error = failure.exception(find)
            assert type(error).__module__ in ("builtins", "oarlock.errors")
            assert isinstance(error, Exception)
    finally:
        _audited.clear()
    assert events == []
