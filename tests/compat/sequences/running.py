"""A sequence on both servers; and where they differ, the shortest that still does."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from google.protobuf.message import Message
from google.protobuf.text_format import MessageToString

from oarlock.rpc.etcd_pb import rpc_pb2
from tests.compat.sequences.kinds import Step
from tests.compat.sequences.server import Disturbed, Server, is_error
from tests.polling import eventually

TRIALS_MAX = 1000
"""Sequences that are tried to find a shorter one."""
ATTEMPTS = 5
"""At a sequence in which a server was disturbed."""


class Difference(NamedTuple):
    """What two servers answer differently."""

    steps: Sequence[Step]
    """The last of them is where they differ, unless it shows at the end only."""
    answers: tuple[object, object]

    @property
    def cause(self) -> tuple[object, ...]:
        """Stays the same as long as it is the same difference, probably."""
        return self.steps[-1].kind, *map(_refusal, self.answers)


class Pair:
    """Two servers that should not differ."""

    def __init__(self, theirs: Server, ours: Server, release: tuple[int, ...]) -> None:
        """Args: release: that of the real etcd."""
        self._servers = (theirs, ours)
        self._release = release

    async def check(self, steps: Sequence[Step], origin: str = "these operations") -> None:
        """Raises: AssertionError, with a minimal sequence, if the answers differ."""
        found = await self._difference(steps)
        if found is not None:
            raise AssertionError(self._describe(await self._shrink(found), origin))

    async def check_history(self) -> None:
        """Wait until the hashes of everything that they hold are equal: that of etcd is another one while it
        still removes what was compacted. Raises: TimeoutError."""
        request = rpc_pb2.HashKVRequest()
        for server in self._servers:
            await server.clean()  # with access control, it is not for everybody

        async def equal() -> bool:
            theirs, ours = [
                await server.ask("Maintenance/HashKV", request, rpc_pb2.HashKVResponse)
                for server in self._servers
            ]
            if not theirs.hash_revision:  # etcd 3.5 does not say
                ours.ClearField("hash_revision")
            return theirs == ours

        await eventually(equal)

    async def _difference(self, steps: Sequence[Step]) -> Difference | None:
        for attempt in range(ATTEMPTS):
            runs = [asyncio.ensure_future(server.run(steps)) for server in self._servers]
            await asyncio.wait(runs)
            disturbed = any(isinstance(run.exception(), Disturbed) for run in runs)
            if not disturbed or attempt == ATTEMPTS - 1:
                break
        answers = [run.result() for run in runs]
        for number, (theirs, ours) in enumerate(zip(*answers, strict=True), 1):
            if theirs != ours and not self._is_known(theirs, ours):
                return Difference(steps[:number], (theirs, ours))
        return None

    def _is_known(self, theirs: Any, ours: Any) -> bool:
        """Whether only etcd 3.6 answers like this, and 3.5 as we do."""
        if self._release < (3, 6):
            return False
        if isinstance(theirs, rpc_pb2.AuthRoleGetResponse):  # the role root may do everything
            return [(perm.key, perm.range_end) for perm in theirs.perm] == [(b"", b"\0")]
        return is_error(theirs) and is_error(ours)  # of two errors in a transaction, it reports another one

    async def _shrink(self, found: Difference) -> Difference:
        """Drop steps, then parts of what is left, as long as the difference stays."""
        trials = 0
        smaller = True
        while smaller:
            smaller = False
            for steps in _simpler(found.steps):
                trials += 1
                if trials > TRIALS_MAX:
                    return found
                other = await self._difference(steps)
                if other is not None and other.cause == found.cause:
                    found, smaller = other, True
                    break
        return found

    def _describe(self, found: Difference, origin: str) -> str:
        lines = [f"{origin}: answered differently. The least that shows it, on empty servers:"]
        lines += [f"  {number}. {step}" for number, step in enumerate(found.steps, 1)]
        for server, answer in zip(self._servers, found.answers, strict=True):
            lines.append(f"{server.name}:")
            lines.append(f"    {_in_a_line(answer)}")
        return "\n".join(lines)


def _simpler(steps: Sequence[Step]) -> Iterator[Sequence[Step]]:
    """Sequences that are a little simpler, the boldest first."""
    size = len(steps) // 2
    while size:
        for start in range(0, len(steps), size):
            yield [*steps[:start], *steps[start + size :]]
        size //= 2
    for number, step in enumerate(steps):
        for cut in _cuts(step.request):
            request = type(step.request)()
            request.CopyFrom(step.request)
            cut(request)
            yield [*steps[:number], Step(step.kind, request), *steps[number + 1 :]]


def _cuts(message: Message, path: tuple[Any, ...] = ()) -> Iterator[Callable[[Message], None]]:
    """Ways to leave out one part of `message`."""

    def reach(root: Any) -> Any:
        for name, index in path:
            root = getattr(root, name) if index is None else getattr(root, name)[index]
        return root

    for field, value in message.ListFields():
        name = field.name
        if name == "password":
            continue  # without root's, access control could not be switched off again
        if not field.is_repeated:
            yield lambda root, name=name: reach(root).ClearField(name)  # type: ignore[misc]
            if isinstance(value, Message):
                yield from _cuts(value, (*path, (name, None)))
            continue
        for index, part in enumerate(value):
            yield lambda root, name=name, index=index: getattr(reach(root), name).pop(index)  # type: ignore[misc]
            if isinstance(part, Message):
                yield from _cuts(part, (*path, (name, index)))


def _refusal(answer: Any) -> object:
    """Why nothing came of it, if so."""
    if is_error(answer):
        return answer
    return _refusal(answer[0]) if isinstance(answer, tuple) else getattr(answer, "cancel_reason", "")


def _in_a_line(answer: object) -> str:
    if isinstance(answer, list | tuple):
        return "\n        ".join(map(_in_a_line, answer))
    return MessageToString(answer, as_one_line=True) if isinstance(answer, Message) else str(answer)
