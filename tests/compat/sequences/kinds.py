"""Steps of a sequence, and the kinds of operations that they are of."""

import random
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from google.protobuf.message import Message
from google.protobuf.text_format import MessageToString

if TYPE_CHECKING:
    from tests.compat.sequences.server import Server


_KEYS = (b"a", b"a\0", b"ab", b"b", b"bb", b"c", b"\0", b"\xff", b"k" * 479, b"k" * 600, b"k" * 599 + b"l")
_KEYS_MAX = 6
"""In one sequence: of more, Go's sort puts those that are equal in an order that nobody promises."""

LEASES = (77, 78)
"""Ids of leases: few, so that they meet again."""


class Chance(random.Random):
    """Draws what several kinds of operations need.

    Attributes:
        age: how many steps the sequence has had.
        keys: those it uses: few, so that they meet again.
        careful: whether to leave out what 3.5.1 allows to users and later releases do not, and
            requests that are wrong in themselves.
        compacted: revisions that a compaction was asked for.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.age = 0
        self.careful = False
        self.compacted: set[int] = set()
        self.keys = self.sample(_KEYS, _KEYS_MAX)

    def hit(self, probability: float) -> bool:
        return self.random() < probability

    def one_of[Choice](self, *choices: Choice) -> Choice:
        return self.choice(choices)

    def key(self) -> bytes:
        """Sometimes an empty one, which no request may have."""
        return b"" if not self.careful and self.hit(0.01) else self.choice(self.keys)

    def span(self, alone: float = 0.5) -> dict[str, Any]:
        """A key, or a range: the fields `key` and `range_end`. Args: alone: how often it is a key."""
        key, end = self.key(), b""
        if not self.hit(alone):
            end = self.one_of(b"\0", self.choice(self.keys))
            if self.careful and b"\0" < end <= key:
                key, end = (end, key) if end < key else (key, b"")
        return {"key": key, "range_end": end}

    def lease(self) -> int:
        """For a pair: mostly none."""
        return self.choice(LEASES) if self.hit(0.2) else 0

    def revision(self) -> int:
        """From the past, mostly; also below zero, and from the future."""
        return self.randint(-2 if self.hit(0.05) else 1, self.age + 3)


class Kind(Protocol):
    """One kind of operation."""

    @property
    def name(self) -> str: ...

    def draw(self, chance: Chance) -> Message:
        """A request. Its revisions count as on an empty server."""

    async def answer(self, server: Server, request: Any) -> object:
        """What `server` answers, without what may differ (ids, terms, times)."""


class Step(NamedTuple):
    """One operation of a sequence."""

    kind: Kind
    request: Message

    def __str__(self) -> str:
        return f"{self.kind.name} {MessageToString(self.request, as_one_line=True)}".rstrip()


class Call:
    """A kind that is a single call."""

    def __init__(
        self,
        name: str,
        response: type[Message],
        draw: Callable[[Chance], Message],
        ignore: Sequence[str] = (),
    ) -> None:
        """Args: ignore: fields of the response that may differ."""
        self.name = name
        self.draw = draw
        self._response = response
        self._ignore = ignore

    async def answer(self, server: Server, request: Any) -> object:
        answer = await server.ask(self.name, request, self._response)
        if isinstance(answer, Message):
            for field in self._ignore:
                answer.ClearField(field)
        return answer
