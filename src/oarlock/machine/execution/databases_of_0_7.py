"""`DatabaseOnEveryMember`: runs the commands of a database on every member, as Oarlock 0.7 does.

An existing cluster does so until its members have shown equal checksums, and those entries replay for ever. A
new one is here only until its first entry.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from oarlock.machine.commands import BoundCommand
from oarlock.machine.dispatcher import Dispatcher
from oarlock.machine.execution.on_every_member import DecodeUsual, OnEveryMember
from oarlock.machine.execution.on_leader.applying import OnLeader
from oarlock.machine.levels import Since
from oarlock.machine.ports import Command
from oarlock.machine.values.usual_calls import UsualCalls

if TYPE_CHECKING:
    from oarlock.machine.adapter import MachineAdapter


class DatabaseOnEveryMember(OnEveryMember):  # compat-data: 0.7
    """Runs each command in a transaction, and the upgrades in a worker thread.

    Args:
        successor: Takes over at the feature level of statements.
    """

    def __init__(
        self, adapter: MachineAdapter, usual_calls: UsualCalls[BoundCommand], successor: OnLeader
    ) -> None:
        super().__init__(adapter, usual_calls)
        self._successor = successor

    @property
    def awaits_schema(self) -> bool:
        return not self._adapter.extensions.level

    def _usual_decoder(self, dispatcher: Dispatcher, commands: Sequence[Command]) -> DecodeUsual | None:
        return None  # An inlined call would have no transaction.

    def _apply_one(self, dispatcher: Dispatcher, command: Command) -> Any:
        # The leader of a new cluster logs its schema as statements.
        return self._successor.apply_entry(dispatcher, self, command)

    def _leave_level(self, level: int, index: int) -> None:
        if level and self._adapter.extensions.level >= Since.STATEMENTS:
            self._successor.code_needed_until = index
        super()._leave_level(level, index)

    def _callable(self, method: Callable[..., Any]) -> Callable[..., Any]:
        return partial(self._adapter.backend.transact, method)

    def _migrate(self, wanted: int, index: int) -> None:
        adapter = self._adapter
        if due := adapter.upgrades_up_to(wanted):
            adapter.backend.migrate(due, index)
        if wanted > adapter.version:
            adapter.extensions.enable()
