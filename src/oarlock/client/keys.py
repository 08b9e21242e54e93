"""Keys and values: put, get, delete and compact, with their options."""

from typing import Any, Literal, TypedDict, Unpack

from oarlock.client.calls import Calls
from oarlock.client.results import (
    CompactResponse,
    DeleteResponse,
    GetResponse,
    PutResponse,
    deleted,
    header,
    put_done,
    range_done,
)
from oarlock.rpc.etcd_pb import rpc_pb2

Key = bytes | str
SortBy = Literal["key", "version", "create", "mod", "value"]


class RangeOptions(TypedDict, total=False):
    """Selects a range of keys instead of a single key. Use only one of these options."""

    range_end: Key
    """Selects all keys from `key` up to, but not including, `range_end`."""
    prefix: bool
    """Selects all keys that begin with `key`; an empty `key` selects every key."""
    from_key: bool
    """Selects all keys that are greater than or equal to `key`."""


class GetOptions(RangeOptions, total=False):
    """Options of `Client.get`."""

    limit: int
    """Maximum number of keys to return. If the range has more keys, the result's `more` field is True."""
    revision: int
    """The revision to read, or 0 for the latest."""
    serializable: bool
    """Read the endpoint's local data, which may be stale. By default reads are linearizable."""
    keys_only: bool
    count_only: bool
    sort_by: SortBy
    descending: bool
    min_mod_revision: int
    """Return only keys last modified at or after this revision. For all four revision filters, 0 means no
    limit."""
    max_mod_revision: int
    min_create_revision: int
    max_create_revision: int


class PutOptions(TypedDict, total=False):
    """Options of `Client.put`."""

    lease: int
    """ID of a lease to attach: the key is deleted when the lease expires or is revoked."""
    prev_kv: bool
    """Return the previous key and value."""
    ignore_value: bool
    """Keep the current value, and change only the lease."""
    ignore_lease: bool
    """Keep the current lease."""


class DeleteOptions(RangeOptions, total=False):
    """Options of `Client.delete`."""

    prev_kv: bool
    """Return the deleted keys and values."""


class Keys(Calls):
    """The part of `Client` that reads and writes keys."""

    async def put(
        self, key: Key, value: Key, *, timeout: float | None = None, **options: Unpack[PutOptions]
    ) -> PutResponse:
        """Set a key. See `PutOptions`.

        Example::

            await client.put("city", "Valparaíso", prev_kv=True)
        """
        request = put_request(key, value, options)
        return put_done(await self.call("KV/Put", request, rpc_pb2.PutResponse, write=True, timeout=timeout))

    async def get(
        self, key: Key, *, timeout: float | None = None, **options: Unpack[GetOptions]
    ) -> GetResponse:
        """Read a key, or a range of keys with `range_end`, `prefix` or `from_key`. See `GetOptions`.

        Example::

            newest = await client.get("jobs/", prefix=True, sort_by="create", descending=True, limit=10)
        """
        request = range_request(key, options)
        return range_done(await self.call("KV/Range", request, rpc_pb2.RangeResponse, timeout=timeout))

    async def delete(
        self, key: Key, *, timeout: float | None = None, **options: Unpack[DeleteOptions]
    ) -> DeleteResponse:
        """Delete a key, or a range of keys as in `get`.

        Example::

            print((await client.delete("jobs/", prefix=True)).deleted)
        """
        request = delete_request(key, options)
        response = rpc_pb2.DeleteRangeResponse
        return deleted(await self.call("KV/DeleteRange", request, response, write=True, timeout=timeout))

    async def compact(
        self, revision: int, *, physical: bool = False, timeout: float | None = None
    ) -> CompactResponse:
        """Compact the history before `revision`.

        With `physical`, wait until the compacted revisions have been removed from the store.

        Example::

            await client.compact((await client.get("any")).header.revision - 1000)
        """
        response = await self._send(
            "KV/Compact", write=True, timeout=timeout, revision=revision, physical=physical
        )
        return CompactResponse(header(response.header))


def put_request(key: Key, value: Key, options: PutOptions) -> rpc_pb2.PutRequest:
    return rpc_pb2.PutRequest(key=to_bytes(key), value=to_bytes(value), **options)


def range_request(key: Key, options: GetOptions) -> rpc_pb2.RangeRequest:
    rest: dict[str, Any] = dict(options)
    start, end = key_range(key, rest)
    sort_by, descending = rest.pop("sort_by", "key"), rest.pop("descending", False)
    request = rpc_pb2.RangeRequest(key=start, range_end=end, **rest)
    if descending or sort_by != "key":
        request.sort_target = rpc_pb2.RangeRequest.SortTarget.Value(sort_by.upper())
        request.sort_order = rpc_pb2.RangeRequest.DESCEND if descending else rpc_pb2.RangeRequest.ASCEND
    return request


def delete_request(key: Key, options: DeleteOptions) -> rpc_pb2.DeleteRangeRequest:
    rest: dict[str, Any] = dict(options)
    start, end = key_range(key, rest)
    return rpc_pb2.DeleteRangeRequest(key=start, range_end=end, **rest)


def to_bytes(text: Key) -> bytes:
    return text.encode() if isinstance(text, str) else text


def prefix_end(prefix: bytes) -> bytes:
    """Return the `range_end` that selects all keys with this prefix."""
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return b"\0"
    return stripped[:-1] + bytes((stripped[-1] + 1,))


def key_range(key: Key, options: dict[str, Any]) -> tuple[bytes, bytes]:
    """Return (key, range_end) as the API defines them, and remove the `RangeOptions` from `options`.

    An empty key together with `prefix` or `from_key` selects all keys.
    """
    start, end = to_bytes(key), to_bytes(options.pop("range_end", b""))
    prefix, from_key = options.pop("prefix", False), options.pop("from_key", False)
    if prefix:
        end = prefix_end(start)
    elif from_key:
        end = b"\0"
    if (prefix or from_key) and not start:
        start = b"\0"
    return start, end
