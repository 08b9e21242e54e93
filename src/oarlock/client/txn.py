"""Transactions: run operations atomically, at one revision, depending on comparisons.

::

    from oarlock.client import txn

    done = await client.txn(
        when=[txn.value("owner") == "nobody", txn.version("car") > 0],
        then=[txn.put("owner", "me"), txn.get("car")],
        otherwise=[txn.get("owner")],
    )
    if done.succeeded: ...

Transactions can be nested: see `txn.nested`.
"""

from collections.abc import Iterable
from typing import Any, Unpack

from oarlock.client.calls import Calls
from oarlock.client.keys import (
    DeleteOptions,
    GetOptions,
    Key,
    PutOptions,
    RangeOptions,
    delete_request,
    key_range,
    put_request,
    range_request,
    to_bytes,
)
from oarlock.client.results import TxnResponse, txn_done
from oarlock.rpc.etcd_pb import rpc_pb2

Comparison = rpc_pb2.Compare
Operation = rpc_pb2.RequestOp


class Field:
    """The left side of a comparison, as in `txn.value("k") == "v"`; supports `==`, `!=`, `<` and `>`."""

    __hash__ = None  # type: ignore[assignment]

    def __init__(self, name: str, key: Key, options: RangeOptions) -> None:
        self._name = name
        self._key, self._range_end = key_range(key, dict(options))

    def __eq__(self, other: object) -> Comparison:  # type: ignore[override]
        return self._compare("EQUAL", other)

    def __ne__(self, other: object) -> Comparison:  # type: ignore[override]
        return self._compare("NOT_EQUAL", other)

    def __lt__(self, other: Key | int) -> Comparison:
        return self._compare("LESS", other)

    def __gt__(self, other: Key | int) -> Comparison:
        return self._compare("GREATER", other)

    def _compare(self, result: str, other: Any) -> Comparison:
        comparison = Comparison(key=self._key, range_end=self._range_end)
        comparison.result = Comparison.CompareResult.Value(result)
        comparison.target = Comparison.CompareTarget.Value(self._name.removesuffix("_revision").upper())
        setattr(comparison, self._name, to_bytes(other) if self._name == "value" else other)
        return comparison


def value(key: Key, **options: Unpack[RangeOptions]) -> Field:
    """Compare the value of a key, or the values of all keys in a range.

    If the key does not exist, every comparison of its value is false.
    """
    return Field("value", key, options)


def version(key: Key, **options: Unpack[RangeOptions]) -> Field:
    """The number of puts since the key was created; 0 if the key does not exist."""
    return Field("version", key, options)


def create_revision(key: Key, **options: Unpack[RangeOptions]) -> Field:
    """The revision at which the key was created; 0 if the key does not exist."""
    return Field("create_revision", key, options)


def mod_revision(key: Key, **options: Unpack[RangeOptions]) -> Field:
    """The revision of the key's latest change; 0 if the key does not exist."""
    return Field("mod_revision", key, options)


def lease(key: Key, **options: Unpack[RangeOptions]) -> Field:
    """The ID of the key's lease; 0 if the key has no lease."""
    return Field("lease", key, options)


def put(key: Key, value: Key, **options: Unpack[PutOptions]) -> Operation:
    """A put, with the arguments of `Client.put`."""
    return Operation(request_put=put_request(key, value, options))


def get(key: Key, **options: Unpack[GetOptions]) -> Operation:
    """A read, with the arguments of `Client.get`."""
    return Operation(request_range=range_request(key, options))


def delete(key: Key, **options: Unpack[DeleteOptions]) -> Operation:
    """A deletion, with the arguments of `Client.delete`."""
    return Operation(request_delete_range=delete_request(key, options))


def nested(
    *, when: Iterable[Comparison] = (), then: Iterable[Operation] = (), otherwise: Iterable[Operation] = ()
) -> Operation:
    """A nested transaction. All comparisons are evaluated before any operation."""
    return Operation(request_txn=rpc_pb2.TxnRequest(compare=when, success=then, failure=otherwise))


def writes(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether a transaction contains any write."""
    return any(
        writes(operation.request_txn)
        if operation.HasField("request_txn")
        else not operation.HasField("request_range")
        for operation in (*request.success, *request.failure)
    )


class Transactions(Calls):
    """The part of `Client` that runs transactions."""

    async def txn(
        self,
        *,
        when: Iterable[Comparison] = (),
        then: Iterable[Operation] = (),
        otherwise: Iterable[Operation] = (),
        timeout: float | None = None,
    ) -> TxnResponse:
        """Run the `then` operations if all comparisons in `when` hold, or else the `otherwise` operations.

        The transaction is atomic. If there are no comparisons, the operations in `then` are run.

        Example::

            created = await client.txn(when=[txn.version("k") == 0], then=[txn.put("k", "first")])
            print(created.succeeded)
        """
        request = rpc_pb2.TxnRequest(compare=when, success=then, failure=otherwise)
        response = await self.call(
            "KV/Txn", request, rpc_pb2.TxnResponse, write=writes(request), timeout=timeout
        )
        return txn_done(response)
