"""The commands and the earlier states of a `Replica`, for `oarlock inspect` and `oarlock replica backup`."""

from __future__ import annotations

import json
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from fnmatch import fnmatchcase
from functools import cache
from itertools import groupby, islice, takewhile
from pathlib import Path
from pprint import pformat
from typing import Any, cast

import click
import msgspec

from oarlock.cli.output import table
from oarlock.errors import DECODE_ERRORS, CommandFailed, IncompatibleCode, StorageError, UsageError
from oarlock.library.backups import write_backup
from oarlock.library.consistency.logged_calls import call_in, describe, format_call, name_of
from oarlock.library.consistency.past import Past, command_of
from oarlock.library.named.client.json_values import to_json
from oarlock.library.named.state.steps import LoggedStep
from oarlock.library.named.state.structures import Structures
from oarlock.machine import CaptureFailed, MachineAdapter, StateMachine
from oarlock.machine.built_in.extensions import BUILT_IN
from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.machine.values.calls import Call
from oarlock.machine.values.graph import attributes
from oarlock.machine.versions import mark_of
from oarlock.raft.types import COMMAND, Entry
from oarlock.ready.member import instantiate, load_machine
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.runtime.status import moment

_NO_DATE = "(time not recorded)".ljust(len(moment(0)))
_WIDTH = 110


class Selection(msgspec.Struct, frozen=True):
    """Which commands `oarlock inspect` lists."""

    first: int | None
    until: int | None
    limit: int
    patterns: Sequence[str]
    """Shell patterns for the names of the commands."""
    has_bookkeeping: bool

    def includes(self, name: str) -> bool:
        if self.patterns:
            return any(fnmatchcase(name, each) or fnmatchcase(name, f"*.{each}") for each in self.patterns)
        return self.has_bookkeeping or not (name in MANAGEMENT or name.startswith(BUILT_IN))


class MemberPast:
    """Shows the past of the member in a data directory.

    Args:
        machine: The member's class as ``module:Class``. Named structures need none.
    """

    def __init__(self, data_dir: Path, machine: str | None) -> None:
        self._past = past = Past(data_dir)
        self._create: Callable[[], StateMachine] | None = None
        if machine:
            self._create = load_machine(machine)
        elif (
            past.recorded.code is not None
            and {"dict_set", "transaction"} <= past.recorded.code.commands.keys()
        ):
            self._create = Structures
        self._has_structures = self._create is Structures

    def _new_adapter(self) -> MachineAdapter:
        if self._create is None:
            raise UsageError("name the class that the member runs, as in --machine shop:Shop")
        return MachineAdapter(instantiate(self._create))

    def is_replica(self) -> bool:
        """Return whether the log has commands, and does not belong to a server."""
        commands = (each for each in self._past.entries() if each.kind is COMMAND)
        return any(call_in(each.data[TAG_BYTES:]) for each in islice(commands, 1))

    def back_up(self, file: Path, until: int) -> None:
        """Write the state at an index to a backup."""
        position = self._past.state_at(adapter := self._new_adapter(), until).position
        if not adapter.can_snapshot:
            raise UsageError(f"{adapter.commands.label} has no snapshots, so it cannot be backed up")
        try:
            with closing(adapter.capture()) as capture:
                write_backup(file, position, capture.chunks())
        except CaptureFailed as error:
            raise StorageError(f"{file}: cannot write the backup: {error}") from None
        for each in getattr(capture, "omissions", ()):
            click.echo(f"Warning: the backup is incomplete: {each}", err=True)

    def show_state(self, index: int) -> None:
        """Print the state at an index. Of named structures, it prints the sizes."""
        self._past.state_at(adapter := self._new_adapter(), index)
        click.echo(f"The state at index {index}:")
        if isinstance(machine := adapter.backend.machine, Structures):
            rows = [[repr(each.name), each.kind, str(each.size)] for each in adapter.ask(machine.structures)]
            click.echo(table(["name", "kind", "items"], sorted(rows)).rstrip())
        else:
            for name, value in _contents(machine).items():
                click.echo(f"{name} = {pformat(value, width=_WIDTH, compact=True, sort_dicts=False)}")

    def show_reach(self) -> None:
        past = self._past
        following = next(past.entries(past.earliest), None)
        date = None if following is None else past.date_of(following)
        since = "" if date is None else f", before {moment(round(date))}"
        newest = max(past.snapshots, default=0)
        click.echo(
            f"Its snapshot ends at index {newest}. It can go back to index {past.earliest or 1}{since}."
        )

    def show_summary(self, selection: Selection) -> None:
        """Print how often each command has run, and when it did last. The rarest come first."""
        counts, latest = Counter[str](), dict[str, Entry]()
        for entry, names in self._selected(selection, (selection.first or 1) - 1, selection.until):
            counts.update(names)
            latest.update(dict.fromkeys(names, entry))
        rows = [
            [name, str(count), str(latest[name].index), self._date(latest[name])]
            for name, count in reversed(counts.most_common())
        ]
        click.echo(table(["command", "calls", "last index", "last time"], rows).rstrip())

    def show_commands(self, selection: Selection, *, with_outcomes: bool) -> None:
        """List commands from `selection.first` on, or else the latest ones."""
        if selection.first is None:
            shown = self._latest(selection)
        else:
            found = self._selected(selection, selection.first - 1, selection.until)
            shown = [entry for entry, _ in islice(found, selection.limit)]
        outcomes = self._outcomes([each.index for each in shown]) if with_outcomes else {}
        more = "; --from, --until and --limit show others" if len(shown) == selection.limit else ""
        click.echo(f"{len(shown)} command{'' if len(shown) == 1 else 's'}{more}:")
        for entry in shown:
            command = command_of(entry)
            line = (
                f"{mark_of(entry.index, command.data)}  {self._date(entry)}  {describe(command, self._show)}"
            )
            if entry.index > self._past.log.commit_index:
                line += "  (not known to be committed)"
            click.echo(f"  {line}{outcomes.get(entry.index, '')}")

    def _date(self, entry: Entry) -> str:
        date = self._past.date_of(entry)
        return _NO_DATE if date is None else moment(round(date))

    def _show(self, value: Any) -> str:
        """Describe an argument or a result. Named structures have their values and steps encoded."""
        if not self._has_structures or not isinstance(value, bytes | list | tuple | dict):
            return repr(value)
        if isinstance(value, bytes):
            shown = to_json(value)
            return repr(value) if isinstance(shown, dict) and "$unreadable" in shown else json.dumps(shown)
        if isinstance(value, dict):
            return f"{{{', '.join(f'{key!r}: {self._show(each)}' for key, each in value.items())}}}"
        if steps := _steps_in(value):
            return f"[{', '.join(format_call(each, self._show) for each in steps)}]"
        return f"[{', '.join(map(self._show, value))}]"

    def _selected(
        self, selection: Selection, after: int, until: int | None
    ) -> Iterator[tuple[Entry, list[str]]]:
        """Yield the selected commands in a range, each with its selected names. Reports gaps in the log."""
        includes, previous = cache(selection.includes), None
        for entry in self._past.entries(after):
            if previous is not None and entry.index > previous + 1:
                click.echo(f"The entries from index {previous + 1} to {entry.index - 1} are missing.")
            if until is not None and entry.index > until:
                return
            previous = entry.index
            if entry.kind is COMMAND and (names := [*filter(includes, self._names(entry))]):
                yield entry, names

    def _names(self, entry: Entry) -> list[str]:
        """Return the name of a command, and those of the steps of a transaction."""
        if (call := call_in(entry.data[TAG_BYTES:])) is None:
            return ["?"]
        if self._has_structures and call.name == "transaction" and call.arguments:
            return [call.name, *map(name_of, _steps_in(msgspec.msgpack.decode(call.arguments[0])))]
        return [name_of(call)]

    def _latest(self, selection: Selection) -> list[Entry]:
        """Return the last selected commands. The log is read backwards, a segment at a time."""
        found: list[Entry] = []
        until = selection.until
        for after in reversed(self._past.log.starts):
            if len(found) < selection.limit and (until is None or after < until):
                entries = (entry for entry, _ in self._selected(selection, after, until))
                found[:0], until = deque(entries, selection.limit - len(found)), after
        return found

    def _outcomes(self, indexes: list[int]) -> dict[int, str]:
        """Describe the outcomes of some commands, as far as the class reproduces them."""
        past, found = self._past, dict[int, str]()

        def note(index: int, outcome: Any) -> None:
            if isinstance(outcome, Exception):
                cause = outcome.__cause__ if isinstance(outcome, CommandFailed) else None
                found[index] = f"  raised {cause or outcome!r}"
            else:
                found[index] = f"  -> {self._show(outcome)}"

        committed = takewhile(lambda index: index <= past.log.commit_index, indexes)
        for base, group in groupby(committed, lambda index: past.base_of(index - 1)):
            wanted = set(group)
            try:
                past.rerun(self._new_adapter(), base, max(wanted)).run(max(wanted), wanted, note)
            except (IncompatibleCode, StorageError) as error:
                click.echo(f"Warning: some outcomes are unknown: {error}", err=True)
        return found


def _steps_in(value: Any) -> list[Call]:
    """Return the calls in the argument of a transaction, or nothing for any other value."""
    try:
        calls = [call_in(step.call) for step in msgspec.convert(value, list[LoggedStep])]
    except DECODE_ERRORS:
        return []
    return [] if None in calls else [*filter(None, calls)]


def _contents(machine: object) -> dict[str, Any]:
    """Return the attributes of a state machine, with each part replaced by its own state."""

    def shown(value: Any) -> Any:
        if not isinstance(value, StateMachine):
            return value
        is_battery = type(value).__module__.startswith("oarlock.") and hasattr(value, "snapshot")
        return cast(Any, value).snapshot() if is_battery else _contents(value)

    return {
        name: shown(each) for name, each in attributes(machine).items() if not name.startswith("__oarlock")
    }
