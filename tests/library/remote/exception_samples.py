"""Runs with any release, and describes exceptions as that release's members and clients do.

``write`` prints a `Failure` for each of Oarlock's exception classes. ``read`` rebuilds those on its standard
input, and prints what has become of them. ``write-content`` and ``read-content`` do that for exceptions
with more than arguments. ``member`` and ``client`` exchange large results over TCP.
"""

from __future__ import annotations

import asyncio
import importlib
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pydantic

import oarlock
from oarlock.batteries import Full
from oarlock.library.remote.failures import Failure, any_imported, known_to

COMMANDS, RESULT_BYTES = 16, 400_000
"""Together, the results exceed what a session may cache, so the member refuses some of the commands."""
_PATIENCE = 120


class Archive(oarlock.StateMachine):
    @oarlock.command
    def export(self, size: int) -> bytes:
        return bytes(size)

    @oarlock.command
    def refuse(self) -> None:
        raise Full("the archive is full")


def family(kind: type) -> Iterator[type]:
    yield kind
    for each in kind.__subclasses__():
        yield from family(each)


def error_classes() -> list[type]:
    """Import and return all classes of this release that derive from `OarlockError`."""
    root = Path(oarlock.__file__).parent
    sources = {path: path.read_text() for path in sorted(root.rglob("*.py"))}
    headers = [(path, each) for path, text in sources.items() for each in re.findall(r"\nclass .*\(.*", text)]
    found: list[type] = []
    while (known := [*dict.fromkeys(family(oarlock.OarlockError))]) != found:
        found = known
        base = re.compile(rf"\(.*\b({'|'.join(each.__name__ for each in found)})\b")
        for path in dict.fromkeys(path for path, header in headers if base.search(header)):
            importlib.import_module(".".join(path.relative_to(root.parent).with_suffix("").parts))
    return [each for each in found if each.__module__.startswith("oarlock.")]


def label(kind: type) -> str:
    """Return a name that is the same in all releases. The server and its client both have a `Compacted`."""
    return f"server.{kind.__name__}" if kind.__module__.startswith("oarlock.server.") else kind.__name__


def samples() -> dict[str, Failure]:
    """Describe an instance of each class, and a `CommandFailed` that it has caused."""
    found = {}
    for kind in error_classes():
        error = kind.__new__(kind, "text")
        if isinstance(error, oarlock.ChangeRefused):
            error.reason = oarlock.ChangeReason.INVALID
        failed = oarlock.CommandFailed("text")
        failed.__cause__ = error
        found[label(kind)] = Failure.of(error)
        found[f"cause {label(kind)}"] = Failure.of(failed)
    return found


def read(encoded: bytes) -> dict[str, dict[str, str]]:
    """Return the classes that a client rebuilds, if it accepts any and if it accepts the usual ones."""
    error_classes()
    failures = msgspec.msgpack.decode(encoded, type=dict[str, Failure])
    return {
        client: {
            name: label(type(error.__cause__ if name.startswith("cause ") else error))
            for name, failure in failures.items()
            for error in [failure.exception(find)]
        }
        for client, find in (("any", any_imported), ("usual", known_to([Archive()])))
    }


@dataclass(slots=True)
class OverQuota(Exception):
    used: int


def with_content() -> list[Failure]:
    errors = [OverQuota(3), FileNotFoundError(2, "gone", "a.txt"), ExceptionGroup("one", [KeyError("a")])]
    try:
        pydantic.TypeAdapter(int).validate_python("a")
    except pydantic.ValidationError as error:
        errors.append(error)
    return [Failure.of(each) for each in errors]


def read_content(encoded: bytes) -> list[str]:
    errors = [each.exception() for each in msgspec.msgpack.decode(encoded, type=list[Failure])]
    return [f"{type(each).__name__}: {each}" for each in errors]


async def member(peer_url: str, url: str) -> None:
    async with oarlock.Replica(
        Archive(), name="a", initial_cluster=f"a={peer_url}", data_dir=None, serve=url
    ):
        await asyncio.to_thread(sys.stdin.read)


async def client(url: str) -> None:
    async with oarlock.connect(Archive(), url, request_timeout=_PATIENCE) as cluster:
        await cluster.submit(Archive.export, 1)
        results = await asyncio.gather(
            *(cluster.submit(Archive.export, RESULT_BYTES) for _ in range(COMMANDS))
        )
    print(sum(map(len, results)))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["write"]:
            sys.stdout.buffer.write(msgspec.msgpack.encode(samples()))
        case ["read"]:
            sys.stdout.buffer.write(msgspec.msgpack.encode(read(sys.stdin.buffer.read())))
        case ["write-content"]:
            sys.stdout.buffer.write(msgspec.msgpack.encode(with_content()))
        case ["read-content"]:
            sys.stdout.buffer.write(msgspec.msgpack.encode(read_content(sys.stdin.buffer.read())))
        case ["member", peer_url, url]:
            asyncio.run(member(peer_url, url))
        case ["client", url]:
            asyncio.run(client(url))
