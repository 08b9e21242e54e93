"""The calls of named dictionaries, counters and sets, written once for clients with and without asyncio."""

from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
)
from functools import partial, update_wrapper
from types import MethodType
from typing import (
    Any,
    ClassVar,
    Concatenate,
    NamedTuple,
    Self,
    cast,
    overload,
)

from oarlock.errors import UsageError
from oarlock.library.access import REQUEST_BYTES_MAX
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.named.client.values import too_large, values_of
from oarlock.library.named.state.registry import check_name
from oarlock.library.named.state.structures import Structures, check_keys
from oarlock.library.recipes.watch import QueryWatch
from oarlock.library.requests import Requests
from oarlock.machine.values.results import UnreadableResult


class CommonMethods(NamedTuple):
    """The methods of `Structures` for the calls that all kinds of structures have."""

    size: Callable[[Structures, str], int]
    clear: Callable[[Structures, str], None]
    limit: Callable[[Structures, str, int], None]


class TtlMethods(NamedTuple):
    """The methods of `Structures` for the TTLs in a dictionary or a counter."""

    ttl: Callable[[Structures, str, str], float | None]
    expire: Callable[[Structures, str, str, float | None], bool]


COMMON_METHODS = {
    "dict": CommonMethods(Structures.dict_size, Structures.dict_clear, Structures.dict_limit),
    "counter": CommonMethods(Structures.counter_size, Structures.counter_clear, Structures.counter_limit),
    "set": CommonMethods(Structures.set_size, Structures.set_clear, Structures.set_limit),
    "queue": CommonMethods(Structures.queue_size, Structures.queue_clear, Structures.queue_limit),
}


def as_list(items: Iterable[str]) -> list[str]:
    """Return several items as an argument. A single string stays one, so that the call refuses it."""
    return cast("list[str]", items) if isinstance(items, str) else list(items)


class Blocking:
    """Base class of the handles whose calls block."""

    def _block[R](self, call: Callable[[], Awaitable[R]]) -> R:
        raise NotImplementedError


class Either[**P, R]:
    """A coroutine method that blocks if its object is `Blocking`."""

    def __init__(self, method: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]) -> None:
        def block(handle: Blocking, /, *args: P.args, **kwargs: P.kwargs) -> R:
            return handle._block(partial(method, handle, *args, **kwargs))

        self._method, self._blocking = method, update_wrapper(block, method)

    @overload
    def __get__(self, handle: Blocking, owner: object = None) -> Callable[P, R]: ...

    @overload
    def __get__(self, handle: object, owner: object = None) -> Callable[P, Coroutine[Any, Any, R]]: ...

    def __get__(self, handle: object, owner: object = None) -> Any:
        if handle is None:
            return self._method
        return MethodType(self._blocking if isinstance(handle, Blocking) else self._method, handle)


class EitherIterator[**P, R]:
    """An asynchronous generator of pages, whose items a caller gets with `async for`, or with `for`."""

    def __init__(self, method: Callable[Concatenate[Any, P], AsyncIterator[list[R]]]) -> None:
        async def iterate(handle: object, /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[R]:
            async for page in method(handle, *args, **kwargs):
                for item in page:
                    yield item

        def block(handle: Blocking, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[R]:
            pages = method(handle, *args, **kwargs)

            async def next_page() -> list[R] | None:
                return await anext(pages, None)

            while (page := handle._block(next_page)) is not None:
                yield from page

        self._method, self._blocking = update_wrapper(iterate, method), update_wrapper(block, method)

    @overload
    def __get__(self, handle: Blocking, owner: object = None) -> Callable[P, Iterator[R]]: ...

    @overload
    def __get__(self, handle: object, owner: object = None) -> Callable[P, AsyncIterator[R]]: ...

    def __get__(self, handle: object, owner: object = None) -> Any:
        if handle is None:
            return self._method
        return MethodType(self._blocking if isinstance(handle, Blocking) else self._method, handle)


class Handle:
    """A structure or a channel of a ready member. Creating this object sends no request.

    Attributes:
        name: The name of the structure or the channel.
    """

    _kind: ClassVar[str]

    def __init__(
        self, requests: Requests[Any], name: str, type_: Any = Any, retired: Collection[str] = ()
    ) -> None:
        """Called by `Cluster`."""
        check_name(name)
        self.name = name
        self._requests = requests
        self._values = values_of(type_)
        self._retired = [retired] if isinstance(retired, str) else retired

    def __repr__(self) -> str:
        return f"<{self._kind} {self.name!r}>"

    def within(self, seconds: Duration, *, fail_fast: bool = False) -> Self:
        """Override the timeout: see `Replica.within`."""
        return self._with(self._requests.within(seconds, fail_fast=fail_fast))

    def _with(self, requests: Requests[Any]) -> Self:
        other = object.__new__(type(self))
        vars(other).update(vars(self), _requests=requests)
        return other

    def _encode(self, value: object) -> bytes:
        return self._values.write(value, self.name, self._retired)

    def _encode_all(self, values: Iterable[object]) -> list[bytes]:
        """Encode the values of one call. They may all be one object, so this stops at the limit."""
        encoded, size = [], 0
        for each in map(self._encode, values):
            if (size := size + len(each)) > REQUEST_BYTES_MAX:
                raise too_large(f"this call on {self.name!r}")
            encoded.append(each)
        return encoded

    def _encode_items(self, items: Mapping[str, object]) -> dict[str, bytes]:
        pairs = dict(items.items())
        return dict(zip(pairs, self._encode_all(pairs.values()), strict=True))


class Named(Handle):
    """The calls that all structures have."""

    def stale(self, max_staleness: Duration) -> Self:
        """Allow reads with bounded staleness: see `Replica.stale`."""
        return self._with(self._requests.stale(max_staleness))

    @Either
    async def size(self) -> int:
        """Return the number of items. A queue also counts delayed items, those in progress and dead ones."""
        return await self._query(COMMON_METHODS[self._kind].size)

    @Either
    async def clear(self) -> None:
        """Remove all items."""
        await self._submit(COMMON_METHODS[self._kind].clear)

    @Either
    async def limit(self, maxsize: int) -> None:
        """Limit the number of items, which is initially unlimited."""
        await self._submit(COMMON_METHODS[self._kind].limit, maxsize)

    @Either
    async def budget(self, total_bytes: int | None) -> None:
        """Limit the size of this structure in bytes. With None, only the limit on all structures applies."""
        await self._submit(Structures.budget, self._kind, total_bytes)

    def _linearizable(self) -> Self:
        return self._with(self._requests._with(self._requests.machine, ""))

    def _submit[*Arguments, R](
        self, command: Callable[[Structures, str, *Arguments], R], *args: *Arguments
    ) -> Awaitable[R]:
        return self._requests.submit(command, self.name, *args)

    def _query[*Arguments, R](
        self, query: Callable[[Structures, str, *Arguments], R], *args: *Arguments
    ) -> Awaitable[R]:
        return self._requests.query(query, self.name, *args)

    async def _pages[R](
        self, query: Callable[[Structures, str, str, str], tuple[R, str | None]], prefix: str
    ) -> AsyncIterator[R]:
        first: str | None = ""
        while first is not None:
            page, first = await self._query(query, first, prefix)
            yield page

    def _watch[*Arguments, R](
        self,
        query: Callable[[Structures, str, *Arguments], R],
        *args: *Arguments,
        convert: Callable[[R], Any] | None = None,
    ) -> QueryWatch[Any]:
        watch = self._requests.watch(query, self.name, *args)
        if convert is not None:
            decode = watch._decode
            watch._decode = lambda encoded: convert(decode(encoded))
        return watch


class KeyCalls(Named):
    """The calls that dictionaries and counters have in common."""

    _ttl_methods: ClassVar[TtlMethods]

    @Either
    async def ttl(self, key: str) -> float | None:
        """Return the seconds until a key expires: `math.inf` if it never does, and None if it is missing."""
        return await self._query(self._ttl_methods.ttl, key)

    @Either
    async def expire(self, key: str, ttl: Duration | None) -> bool:
        """Make a key expire after `ttl` from now, or never. Return whether the key exists."""
        return await self._submit(self._ttl_methods.expire, key, in_seconds(ttl))

    def _listed(self, keys: Iterable[str], call: str) -> list[str]:
        if isinstance(keys, str):
            raise UsageError(f"{call} takes several keys, not the string {keys!r:.50}")
        check_keys(len(keys := list(keys)))
        return keys


class DictCalls[V](KeyCalls):
    """The calls of `oarlock.batteries.Dict`, with strings as keys."""

    _kind = "dict"
    _ttl_methods = TtlMethods(Structures.dict_ttl, Structures.dict_expire)

    @Either
    async def get(self, key: str, default: V | None = None) -> V | None:
        """Return the value of a key, or `default`."""
        return self._read(await self._query(Structures.dict_get, key, None), default)

    @Either
    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the values of those keys that exist, all from one state."""
        return self._read_all(await self._query(Structures.dict_get_many, self._listed(keys, "get_many")))

    @EitherIterator
    async def scan(self, prefix: str = "") -> AsyncIterator[list[tuple[str, V]]]:
        """Iterate over the items whose keys have a prefix, sorted by key. They are read in pages."""
        async for page in self._pages(Structures.dict_page, prefix):
            yield list(self._read_all(page).items())

    @Either
    async def add(self, key: str, value: V, ttl: Duration | None = None) -> bool:
        """Set a key only if it is missing, and return whether it was."""
        return await self._submit(Structures.dict_add, key, self._encode(value), in_seconds(ttl))

    @Either
    async def set(self, key: str, value: V, ttl: Duration | None = None, *, keep_ttl: bool = False) -> None:
        """Set the value of a key, which expires after `ttl`, or never.

        With `keep_ttl`, a key that has a TTL keeps it, and `ttl` only applies to any other.
        """
        encoded = self._encode(value)
        if self._values.is_outdated:
            await self._check_overwrite(key, value)
        command = Structures.dict_set_keeping_ttl if keep_ttl else Structures.dict_set
        await self._submit(command, key, encoded, in_seconds(ttl))

    @Either
    async def setdefault(self, key: str, value: V, ttl: Duration | None = None) -> V:
        """Return the value of a key. If the key is missing, first set it with this TTL."""
        encoded = self._encode(value)
        return self._read(
            await self._submit(Structures.dict_setdefault, key, encoded, in_seconds(ttl)), value
        )

    @Either
    async def replace(self, key: str, expected: V | None, value: V | None, *, keep_ttl: bool = False) -> bool:
        """Store `value` if the key's value equals `expected`, and return whether it did. None: no key."""
        stored = None if expected is None else self._values.encode(expected, self.name)
        while not await self._replace(key, stored, value, keep_ttl):
            # Members compare bytes, but an equal value may have another encoding. The read cannot be stale.
            stored = await self._query(Structures.dict_get, key, None)
            if not self._is_equal(key, expected, stored):
                return False
            self._values.check_overwrite(stored, key, self.name, self._retired)
        return True

    @Either
    async def update(self, items: Mapping[str, V]) -> None:
        """Set several values atomically."""
        encoded = self._encode_items(items)
        for key, value in dict(items).items() if self._values.is_outdated else ():
            await self._check_overwrite(key, value)
        await self._submit(Structures.dict_update, encoded)

    @Either
    async def pop(self, key: str, default: V | None = None) -> V | None:
        """Delete a key, and return its value, or `default`."""
        if (encoded := await self._submit(Structures.dict_pop, key, None)) is None:
            return default
        try:
            return self._read(encoded)
        except UsageError as error:
            raise UnreadableResult(f"{key!r:.100} was deleted, but {error}", encoded) from None

    @Either
    async def keys(self) -> list[str]:
        """Return all keys, in the order of their insertion."""
        return await self._query(Structures.dict_keys)

    @Either
    async def copy(self) -> dict[str, V]:
        """Return all items."""
        return self._read_all(await self._query(Structures.dict_copy))

    @Either
    async def items(self) -> list[tuple[str, V]]:
        """Return all items as pairs."""
        return list(self._read_all(await self._query(Structures.dict_copy)).items())

    def _is_equal(self, key: str, expected: V | None, stored: bytes | None) -> bool:
        if (found := self._read(stored)) == expected:
            return True
        if expected is not None and found != self._read(stored):
            raise UsageError(
                f"the value of {key!r:.100} in {self.name!r} cannot be compared, because two reads "
                "are unequal: give new fields a constant default, and avoid NaN"
            )
        return False

    def _replace(self, key: str, stored: bytes | None, value: V | None, keep_ttl: bool) -> Awaitable[bool]:
        command = Structures.dict_replace_keeping_ttl if keep_ttl else Structures.dict_replace
        encoded = None if value is None else self._encode(value)
        return self._submit(command, key, stored, encoded)

    async def _check_overwrite(self, key: str, value: V) -> None:
        """Raise `WrongVersion` if a value would replace one that has fields which the type lacks.

        A write that gets between this check and the command is overwritten like any concurrent write. Only
        `replace` protects against that.
        """
        if self._values.original_of(value, self.name) is None:
            await self._check_stored(key)

    async def _check_stored(self, key: str) -> None:
        stored = await self._linearizable()._query(Structures.dict_get, key, None)
        self._values.check_overwrite(stored, key, self.name, self._retired)

    def _read(self, encoded: bytes | None, default: Any = None) -> V:
        value: V = default if encoded is None else self._values.decode(encoded, self.name, self._retired)
        return value

    def _read_all(self, items: dict[str, bytes]) -> dict[str, V]:
        return {key: self._read(encoded) for key, encoded in items.items()}


class CounterCalls(KeyCalls):
    """The calls of `oarlock.batteries.Counter`, with strings as keys."""

    _kind = "counter"
    _ttl_methods = TtlMethods(Structures.counter_ttl, Structures.counter_expire)

    @Either
    async def add(self, key: str, amount: int = 1, ttl: Duration | None = None) -> int:
        """Change the count of a key, and return the new one. `ttl` only applies if the key has none."""
        return await self._submit(Structures.counter_add, key, amount, in_seconds(ttl))

    @Either
    async def get(self, key: str) -> int:
        """Return the count of a key, which is initially 0."""
        return await self._query(Structures.counter_get, key)

    @Either
    async def get_many(self, keys: Iterable[str]) -> dict[str, int]:
        """Return the counts of several keys, all from one state."""
        return await self._query(Structures.counter_get_many, self._listed(keys, "get_many"))

    @EitherIterator
    async def scan(self, prefix: str = "") -> AsyncIterator[list[tuple[str, int]]]:
        """Iterate over the nonzero counts whose keys have a prefix, sorted by key. They are read in pages."""
        async for page in self._pages(Structures.counter_page, prefix):
            yield list(page.items())

    @Either
    async def pop(self, key: str) -> int:
        """Reset the count of a key to 0, and return the previous one."""
        return await self._submit(Structures.counter_pop, key)

    @Either
    async def copy(self) -> dict[str, int]:
        """Return all nonzero counts."""
        return await self._query(Structures.counter_copy)

    @Either
    async def most_common(self, count: int) -> list[tuple[str, int]]:
        """Return the keys with the highest counts, in descending order."""
        return await self._query(Structures.counter_most_common, count)


class SetCalls(Named):
    """The calls of `oarlock.batteries.Set`, with strings as items."""

    _kind = "set"

    @Either
    async def add(self, item: str) -> bool:
        """Add an item, and return whether it is new."""
        return await self._submit(Structures.set_add, item)

    @Either
    async def update(self, items: Iterable[str]) -> None:
        """Add several items atomically."""
        await self._submit(Structures.set_update, as_list(items))

    @Either
    async def discard(self, item: str) -> bool:
        """Remove an item, and return whether it was in the set."""
        return await self._submit(Structures.set_discard, item)

    @Either
    async def contains(self, item: str) -> bool:
        """Return whether an item is in the set."""
        return await self._query(Structures.set_contains, item)

    @EitherIterator
    async def scan(self, prefix: str = "") -> AsyncIterator[list[str]]:
        """Iterate over the items that have a prefix, in sorted order. They are read in pages."""
        async for page in self._pages(Structures.set_page, prefix):
            yield page

    @Either
    async def copy(self) -> set[str]:
        """Return all items."""
        return await self._query(Structures.set_copy)


class NamedDict[V](DictCalls[V]):
    """A replicated dictionary, returned by `Cluster.dict`."""

    def watch(self, key: str) -> QueryWatch[V | None]:
        """Iterate over the value of a key: first the current one, then each changed one."""
        return self._watch(Structures.dict_get, key, convert=self._read)

    def watch_many(self, keys: Iterable[str]) -> QueryWatch[dict[str, V]]:
        """Watch several keys. Each result is a dictionary of those that exist, with their values."""
        return self._watch(Structures.dict_get_many, self._listed(keys, "watch_many"), convert=self._read_all)

    def watch_all(self) -> QueryWatch[dict[str, V]]:
        """Iterate over copies of the whole dictionary: first the current one, then each changed one."""
        return self._watch(Structures.dict_copy, convert=self._read_all)


class NamedCounter(CounterCalls):
    """Replicated counts by key, returned by `Cluster.counter`."""

    def watch(self, key: str) -> QueryWatch[int]:
        """Iterate over the count of a key: first the current one, then each changed one."""
        return self._watch(Structures.counter_get, key)


class NamedSet(SetCalls):
    """A replicated set of strings, returned by `Cluster.set`."""

    def watch(self, item: str) -> QueryWatch[bool]:
        """Watch whether an item is in the set: yield the current answer, then each changed one."""
        return self._watch(Structures.set_contains, item)
