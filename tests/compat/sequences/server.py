"""One server that is asked: where it stands, and how it is made empty again."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from google.protobuf.message import Message

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, ClientStream, RpcError, StatusCode
from tests.compat.sequences.kinds import Step
from tests.compat.sequences.revisions import move

LastAnswer = Callable[[], Awaitable[object]]
Cleaning = Callable[["Server"], Awaitable[None]]
_IDS = ("cluster_id", "member_id", "raft_term")


class Disturbed(Exception):
    """A server did not get to answering. No sequence does that to one; a machine that stands still may."""


def is_error(answer: object) -> bool:
    """Whether this answer of `Server.ask` is the code and the text of an error."""
    return isinstance(answer, tuple) and isinstance(answer[0], str)


class Server:
    """One side of a comparison.

    Attributes:
        metadata: sent with every request: who asks.
        auth_before: changes of users and roles before the sequence.
    """

    def __init__(self, name: str, channel: Channel) -> None:
        self.name = name
        self.channel = channel
        self._before = 0
        """Revisions before the sequence: what it counts as 1 is one more."""
        self.metadata: tuple[tuple[str, str], ...] = ()
        self.auth_before = 0
        self._last_answers: list[LastAnswer] = []
        self._to_clean: dict[Cleaning, None] = {}

    async def run(self, steps: Sequence[Step]) -> list[object]:
        """The answers to `steps`, from an empty state; then those that had to wait for the end.

        Raises: Disturbed.
        """
        self._last_answers.clear()
        await self._clear()
        answers = [await step.kind.answer(self, step.request) for step in steps]
        later, self._last_answers = self._last_answers, []
        return answers + [await answer() for answer in later]

    def at_the_end(self, answer: LastAnswer) -> None:
        """Have a step answered once more, after all others."""
        self._last_answers.append(answer)

    async def ask(self, method: str, request: Message, response: type[Message]) -> Any:
        """The response to one call, or the code and the text of the error. Raises: Disturbed."""
        data = self.moved(request).SerializeToString()
        try:
            data = await self.channel.unary(f"/etcdserverpb.{method}", data, metadata=self.metadata)
        except RpcError as error:
            if error.code is StatusCode.UNAVAILABLE:
                raise Disturbed(f"{self.name}: {method}: {error}") from error
            return error.code.name, error.message
        return self.read(response.FromString(data))

    def clean_before_next(self, clean: Cleaning) -> None:
        """Have `clean` remove what a step leaves, before the next sequence."""
        self._to_clean[clean] = None

    def moved[Request: Message](self, request: Request) -> Request:
        """A request with revisions as the server counts them."""
        copy = type(request)()
        copy.CopyFrom(request)
        move(copy, self._before)
        return copy

    async def expect(self, method: str, request: Message, response: type[Message]) -> Any:
        """The response to a call that has to succeed."""
        answer = await self.ask(method, request, response)
        assert isinstance(answer, response), f"{self.name}: {method}: {answer}"
        return answer

    def stream(self, method: str) -> ClientStream:
        return self.channel.stream(f"/etcdserverpb.{method}", metadata=self.metadata)

    def read(self, answer: Any) -> Any:
        """A response as it would be from a server that was empty before the sequence, without ids."""
        for name in _IDS:
            assert getattr(answer.header, name), f"{self.name} has a header without {name}"
            answer.header.ClearField(name)
        move(answer, -self._before)
        return answer

    async def clean(self) -> None:
        """Remove what steps have left besides keys: users, roles and leases. Nobody is logged in any more."""
        for clean in self._to_clean:
            await clean(self)
        self._to_clean.clear()

    async def _clear(self) -> None:
        """Remove everything, and the past."""
        self._before = 0
        await self.clean()
        everything = rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0")
        deleted = await self.expect("KV/DeleteRange", everything, rpc_pb2.DeleteRangeResponse)
        now = deleted.header.revision
        # Refused if nothing has happened since the last time.
        await self.ask("KV/Compact", rpc_pb2.CompactionRequest(revision=now), rpc_pb2.CompactionResponse)
        self._before = now - 1
