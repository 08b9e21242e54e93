"""The commands and the earlier states of a `Replica`, for `oarlock inspect` and `oarlock replica backup`."""

import json
import math
import re
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from datetime import datetime
from difflib import get_close_matches
from fnmatch import fnmatchcase
from functools import cache, cached_property
from itertools import groupby, islice, takewhile
from pathlib import Path
from pprint import pformat
from typing import TYPE_CHECKING, Any, cast

import click
import msgspec

from oarlock.cli.output import table
from oarlock.cli.replica.backups import Write
from oarlock.errors import DECODE_ERRORS, CommandFailed, IncompatibleCode, StorageError, UsageError
from oarlock.library.backup_file import describe_capture
from oarlock.library.named.client.json_values import to_json
from oarlock.library.named.state.steps import LoggedStep
from oarlock.library.named.state.structures import Structures
from oarlock.library.past.past import NAME_THE_CLASS, NeedsClass, Past, command_of
from oarlock.library.past.points import (
    boundary_at,
    check_not_future,
    describe_doubt,
    index_of,
    parse_point,
)
from oarlock.library.versions.logged_calls import (
    call_in,
    describe,
    executed_in,
    format_call,
    name_of,
    plain_result,
)
from oarlock.machine import CaptureFailed, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.entries import Executed, Subject
from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.machine.commands import CommandTable
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.execution.on_leader.executor import number_in
from oarlock.machine.values.calls import Call, decode_call
from oarlock.machine.versions import BUILT_IN, mark_of
from oarlock.raft.types import COMMAND, Entry
from oarlock.ready.member import instantiate, load_machine
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.runtime.status import moment

if TYPE_CHECKING:
    from oarlock.sqlite.backend import SqliteBackend

_NO_DATE = "(time not recorded)".ljust(len(moment(0)))
_WIDTH = 110
_CLASS_PREFIX = re.compile(r"^([\w.]+[.:])?_?[A-Z]\w*\.")
"""The class in `Shop.tick` or `shop:Shop.tick`, which the log does not name."""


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
            return any(_matches(name, each) for each in self.patterns)
        return self.has_bookkeeping or not (name in MANAGEMENT or name.startswith(BUILT_IN))


def _matches(name: str, pattern: str) -> bool:
    forms = (pattern, _CLASS_PREFIX.sub("", pattern))
    return any(fnmatchcase(name, each) or fnmatchcase(name, f"*.{each}") for each in forms)


class MemberPast:
    """Shows the past of the member in a data directory.

    Args:
        machine: The member's class as ``module:Class``. Named structures and logged statements need none.
    """

    def __init__(self, data_dir: Path, machine: str | None) -> None:
        # The import comes first, because a running member replaces its files meanwhile.
        self._create: Callable[[], StateMachine] | None = load_machine(machine) if machine else None
        self._past = past = Past(data_dir)
        if (
            not machine
            and past.recorded.code is not None
            and {"dict_set", "transaction"} <= past.recorded.code.commands.keys()
        ):
            self._create = Structures
        self._has_structures = self._create is Structures
        self._create = self._create or past.database_class()

    def _new_adapter(self) -> MachineAdapter:
        if self._create is None:
            raise NeedsClass(NAME_THE_CLASS)
        return MachineAdapter(instantiate(self._create))

    def is_replica(self) -> bool:
        """Return whether the log has commands, and does not belong to a server."""
        commands = (each for each in self._past.entries() if each.kind is COMMAND)
        return any(call_in(each.data[TAG_BYTES:]) for each in islice(commands, 1))

    def index_of(self, text: str) -> int:
        """Return the log index that an option stands for, and show it if it is not obvious."""
        check_not_future(self._past, point := parse_point(text))
        index = index_of(self._past, point)
        if isinstance(point, datetime):
            click.echo(f"The last command up to {moment(int(point.timestamp()))} has the index {index}.")
        elif isinstance(point, int) and point != index:
            click.echo(f"{point} is the index {index} in the log.")
        return index

    def select(
        self, first: str | None, until: str | None, limit: int, patterns: Sequence[str], has_bookkeeping: bool
    ) -> Selection:
        """Return what the options of `oarlock inspect` select."""
        self._report_unknown(patterns)
        return Selection(
            None if first is None else self._end_of_list(first, is_start=True),
            None if until is None else self._end_of_list(until, is_start=False),
            limit,
            patterns,
            has_bookkeeping,
        )

    def _end_of_list(self, text: str, *, is_start: bool) -> int:
        """Like `index_of`, but the commands whose time is in doubt are listed, for the user to judge."""
        if not isinstance(point := parse_point(text), datetime):
            return self.index_of(text)
        time = point.timestamp()
        found = boundary_at(self._past, time - 1 if is_start else time)  # The listed times are rounded up.
        if found.possible > found.certain:
            click.echo(f"Warning: {describe_doubt(found, time)}. They are included.", err=True)
        word, index = ("From", found.certain + 1) if is_start else ("Until", found.possible)
        click.echo(f"{word} {moment(int(time))}: index {index}.")
        return index

    def _report_unknown(self, patterns: Sequence[str]) -> None:
        """Warn of each pattern that matches no command, neither of the member's code nor in its log."""
        names = {name for _, code in self._past.recorded.codes if code for name in code.commands}

        def unmatched() -> list[str]:
            return [each for each in patterns if not any(_matches(name, each) for name in names)]

        if unmatched():
            commands = (each for each in self._past.entries() if each.kind is COMMAND)
            names.update(name for each in commands for name in self._names(each))
        for pattern in unmatched():
            similar = get_close_matches(_CLASS_PREFIX.sub("", pattern), names, 1)
            advice = f"did you mean {similar[0]!r}?" if similar else "--summary alone lists the names"
            click.echo(f"Warning: the member knows no command {pattern!r}: {advice}", err=True)

    def back_up(self, write: Write, until: int) -> None:
        """Write the state at an index to a backup."""
        rerun = self._past.state_at(adapter := self._new_adapter(), until)
        if not adapter.can_snapshot:
            raise UsageError(f"cannot write a backup: {_lack_of_snapshots(adapter)}")
        try:
            with closing(rerun.snapshots.snapshot()) as capture:
                write(rerun.position, capture.chunks(), describe_capture(adapter, capture))
        except CaptureFailed as error:
            raise StorageError(f"cannot write the backup: {error}") from None
        for each in getattr(capture, "omissions", ()):
            click.echo(f"Warning: the backup is incomplete: {each}", err=True)

    def back_up_latest(self, write: Write) -> int | None:
        """Back up a stopped database with its whole log, and return the index; None if that is impossible."""
        if not self._has_structures and self._past.is_all_committed():
            with suppress(NeedsClass):
                self.back_up(write, index := self._past.log.commit_index)
                return index
        return None

    def show_state(self, index: int) -> None:
        """Print the state at an index. Of named structures and of tables, it prints the sizes."""
        self._past.state_at(adapter := self._new_adapter(), index)
        click.echo(f"The state at index {index}:")
        if isinstance(machine := adapter.backend.machine, Structures):
            rows = [[repr(each.name), each.kind, str(each.size)] for each in adapter.ask(machine.structures)]
            click.echo(table(["name", "kind", "items"], sorted(rows)).rstrip())
        elif adapter.backend.has_transactions:
            counts = cast("SqliteBackend", adapter.backend).row_counts()
            click.echo(
                table(["table", "rows"], [[name, str(each)] for name, each in counts.items()]).rstrip()
            )
        else:
            for name, value in _contents(machine).items():
                _echo(f"{name} = {pformat(value, width=_WIDTH, compact=True, sort_dicts=False)}")
            if adapter.backend.no_snapshots:
                click.echo(
                    f"Warning: this may not be the whole state: {_lack_of_snapshots(adapter)}", err=True
                )

    def show_reach(self) -> None:
        past = self._past
        following = next(past.entries(past.earliest), None)
        date = None if following is None else past.dates.estimate(following)
        since = "" if date is None else f", before {moment(math.ceil(date))}"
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
        self._report_late(latest.values())
        click.echo(table(["command", "calls", "last index", "last time"], rows).rstrip())

    def show_commands(self, selection: Selection, *, with_outcomes: bool) -> None:
        """List commands from `selection.first` on, or else the latest ones."""
        if selection.first is None:
            shown = self._latest(selection)
        else:
            found = self._selected(selection, selection.first - 1, selection.until)
            shown = [entry for entry, _ in islice(found, selection.limit)]
        outcomes = {
            each.index: self._logged_outcome(executed)
            for each in shown
            if each.index <= self._past.log.commit_index and (executed := executed_in(command_of(each).data))
        }
        if with_outcomes:
            outcomes |= self._outcomes([each.index for each in shown if each.index not in outcomes])
        self._report_late(shown)
        if len(outcomes) < len(shown):
            option = "--machine MODULE:CLASS" if self._create is None else "--outcomes"
            advice = "another member may know" if with_outcomes else f"add {option}"
            click.echo(f"A command without an outcome may have failed, or be a retry: {advice}.", err=True)
        more = "; --from, --until and --limit show others" if len(shown) == selection.limit else ""
        click.echo(f"{len(shown)} command{'' if len(shown) == 1 else 's'}{more}:")
        for entry in shown:
            command = command_of(entry)
            line = (
                f"{mark_of(entry.index, command.data)}  {self._date(entry)}  {describe(command, self._show)}"
            )
            if entry.index > self._past.log.commit_index:
                line += "  (not known to be committed)"
            _echo(f"  {line}{outcomes.get(entry.index, '')}")

    def _date(self, entry: Entry) -> str:
        date = self._past.dates.estimate(entry)
        # The time is rounded up, so that it includes its command when it is given as --until.
        return _NO_DATE if date is None else moment(math.ceil(date))

    def _report_late(self, entries: Iterable[Entry]) -> None:
        dates = {each.index: self._past.dates.bounds(each) for each in entries}
        if late := [index for index, date in dates.items() if date.earliest < date.latest < math.inf]:
            place = f"at index {late[0]}" if len(late) == 1 else f"from index {min(late)} to {max(late)}"
            click.echo(f"Times {place} may be wrong if this member was down or cut off, or its clock jumped.")

    def _show(self, value: Any) -> str:
        """Describe an argument or a result. Named structures have their values and steps encoded."""
        if not self._has_structures or not isinstance(value, bytes | list | tuple | dict):
            return repr(value)
        if isinstance(value, bytes):
            shown = to_json(value)
            return repr(value) if isinstance(shown, dict) and "$unreadable" in shown else json.dumps(shown)
        if isinstance(value, dict):
            pairs = (f"{key!r}: {self._show(each)}" for key, each in value.items())
            return f"{{{', '.join(pairs)}}}"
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

    @cached_property
    def _commands(self) -> CommandTable:
        with closing(self._new_adapter()) as adapter:
            return adapter.commands

    def _logged_outcome(self, entry: Executed) -> str:
        """Describe the outcome that the leader of a database has logged."""
        from oarlock.sqlite.recording import frames_in

        if entry.failed is not None:
            text = entry.failed.text
            return f"  raised {text if text.isprintable() else repr(text)}"
        call = decode_call(entry.call)
        if entry.subject is not Subject.COMMAND:
            return f"  -> {number_in(call)}"
        if not entry.body:
            return "  -> (too large to show)"
        [frame] = frames_in(None, entry.body)
        with suppress(UsageError):  # The class may lack the command, or have another type for its result.
            results = self._commands.find(call.name).spec.results
            if results.encode_for(call.shape, result := results.decode(frame.result)) == frame.result:
                return f"  -> {result!r}"
        return f"  -> {plain_result(frame.result)!r}"

    def _outcomes(self, indexes: list[int]) -> dict[int, str]:
        """Describe the outcomes of some commands, as far as the class reproduces them."""
        past, found = self._past, dict[int, str]()

        def note(index: int, outcome: Any, is_retry: bool) -> None:
            if isinstance(outcome, Exception):
                cause = outcome.__cause__ if isinstance(outcome, CommandFailed) else None
                found[index] = f"  raised {cause or outcome!r}"
            elif is_retry:
                found[index] = "  (a retry, not executed again)"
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


def _lack_of_snapshots(adapter: MachineAdapter) -> str:
    why = adapter.backend.no_snapshots
    return f"{adapter.commands.label} has no snapshots" + (f", because {why}" if why else "")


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


def _echo(text: str) -> None:
    """Print what a class's own `__repr__` may have written, with an escape for a lone surrogate."""
    click.echo(text.encode(errors="backslashreplace").decode())
