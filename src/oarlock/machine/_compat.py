"""Methods that earlier releases have exported, and that Oarlock itself does not use."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, cast

from oarlock.machine.ports import CaptureFailed, Command


def state_at(adapter: Any, index: int) -> bytes | None:
    """Implement `MachineAdapter.state_at`, by wrapping the adapter's `apply` until it reaches the index."""

    def encoded() -> bytes:
        return cast(bytes, adapter._captures.as_machine(adapter.backend.writer.encoded_state))

    def apply(commands: Sequence[Command], applied_index: int) -> list[Any]:
        plain, results = type(adapter).apply, []
        if adapter.applied_index < index <= applied_index:
            del adapter.apply
            results = plain(adapter, [each for each in commands if each.index <= index], index)
            with suppress(CaptureFailed):  # the next snapshot will report it
                adapter._saved = {index: encoded()}
        return [*results, *plain(adapter, commands[len(results) :], applied_index)]

    state: bytes | None = None
    if index > adapter.applied_index:
        adapter.apply = apply
    elif index == adapter.applied_index:
        state = encoded()
    else:
        state = getattr(adapter, "_saved", {}).pop(index, None)
    return state
