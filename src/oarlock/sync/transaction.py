"""The blocking `Transaction`. Its calls are in `oarlock.library.named.client.transaction`."""

from types import TracebackType
from typing import Self

from oarlock.library.named.client.transaction import TransactionCalls
from oarlock.sync.background import drive
from oarlock.sync.recipes import INSTEAD


class Transaction(TransactionCalls):
    """Steps that are applied together at the end of a `with` block. See `Cluster.transaction`."""

    def __enter__(self) -> Self:
        self._begin()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Apply all steps or none. If the block has raised, nothing is sent."""
        if self._end(error):
            drive(self._requests._access, self._commit, INSTEAD, self._requests.timeout)
