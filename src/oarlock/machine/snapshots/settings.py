"""`Changes`: decides which attributes of a state machine its commands could change. In doubt, they could.

Not all that `__init__` assigns is state. If a snapshot stored `self.fee = 2`, it would bring the old fee back
after the program has been given a new one. And a helper or a function may have no encoding at all. But an
attribute that is left out although commands change it is lost when a member loads a snapshot.

So the code has to show that an attribute keeps its initial value. `Reach` finds all that the commands may
call, and `Uses` what that code does with each name. The question arises for two kinds of attribute:

- One with an annotation is state, unless no command can change it. Then it is a *setting*. It needs a
  checksum that is the same in every process, so that a change of the program's value can be noticed.
- One without an annotation is a *constant*, which is never stored. If commands could change it after all, it
  is *doubtful*. The trial restore of a snapshot finds a constant that has changed.

Code that computes names, as with `setattr` or `vars`, could reach any attribute. The methods of `Changes`
differ mainly in how much of such code they tolerate, which depends on what a wrong answer would cost.
"""

from collections.abc import Collection, Iterable
from types import BuiltinFunctionType, FunctionType
from typing import Any

from oarlock.machine.analysis.contents import (
    Program,
    all_attributes,
    facilities_in,
    is_fixed,
    is_immutable,
    is_larger,
    is_machine,
    is_mutable,
    is_self_contained,
    outside_machines,
    owner_of,
    walk,
)
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import Uses
from oarlock.machine.declare import hooks_of, kind_of
from oarlock.machine.encoding.facilities import facility_of
from oarlock.machine.encoding.graph import OBJECT, Checksums, Token, caches_of, layout, token
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.parts import by_prefix
from oarlock.machine.snapshots.copies import copy_of

COMMANDS = ("command", "upgrade")
_VALUES_MAX = 100_000
"""Each snapshot copies a setting, and compares it with its initial value. A larger one counts as state."""
_REFLECTION = ("__delattr__", "__dict__", "__setattr__", "delattr", "eval", "exec", "setattr", "vars")
_INDIRECTION = ("attrgetter", "getattr", "methodcaller")


def methods_of(machine: Any, kinds: Collection[str]) -> list[Any]:
    """Return a state machine's class, with those of its methods that are commands or queries, for example."""
    members = [each for base in type(machine).__mro__ for each in vars(base).values()]
    return [type(machine), *(each for each in members if callable(each) and kind_of(each) in kinds)]


class Changes:
    """What the methods of some kinds could do to the attributes of a state machine in its initial state.

    Args:
        roots: Other functions that count, and the classes that the state may come to hold.
    """

    def __init__(self, machine: Any, kinds: Collection[str], roots: Iterable[Any] = ()) -> None:
        self.program = Program([type(machine)])
        own = [*all_attributes(machine).values()]
        machines = [machine, *filter(is_machine, own)]
        methods = [method for each in machines for method in methods_of(each, kinds)]
        self.uses = Reach(self.program, [*methods, *roots, *own]).uses()

    def could_change(self, name: str, value: Any, state: Collection[int] = ()) -> bool:
        """Whether the code plainly assigns an attribute, or may change what it holds.

        Args:
            state: The IDs of objects whose changes do not count, because they are stored anyway.
        """
        left, seen = [(name, value)], set[tuple[str, int]]()
        while left:
            name, value = left.pop()
            if name in self.uses.assigned:
                return True
            if (name, id(value)) in seen or id(value) in state or is_fixed(value):
                continue
            seen.add((name, id(value)))
            try:
                if self.uses.only_reads(name, value):
                    continue
                if not self._is_written_in_python(type(value)):
                    return True
                left += all_attributes(value).items()  # Its methods have been read too.
            except Exception:  # It refuses to be read, like an unbound proxy.
                return True
        return False

    def _is_written_in_python(self, cls: type) -> bool:
        has_attributes = cls.__dictoffset__ or hasattr(cls, "__slots__")
        return bool(has_attributes and layout(cls).kind is OBJECT and self.program.has(cls.__module__))

    def is_setting(self, name: str, value: Any) -> bool:
        """Whether no command can change an attribute that would otherwise be stored."""
        if name in self.uses.assigned or self.uses.mentions(_REFLECTION) or checksum_of(value) is None:
            return False
        if reads_metrics(self.uses, facilities_in([value])):
            return False
        return is_immutable(value) or (
            not self.uses.mentions(_INDIRECTION) and self.uses.only_reads(name, value)
        )

    def is_constant(self, name: str, value: Any, state: Collection[int]) -> bool:
        """Whether an attribute need not be stored, as long as a snapshot finds it unchanged."""
        is_function = (
            type(value) in (FunctionType, BuiltinFunctionType)
            and owner_of(value) is None
            and not getattr(value, "__closure__", None)
        )
        if is_machine(value):  # its commands can be submitted, and it has no snapshots
            return False
        if is_larger(value, _VALUES_MAX) or self.uses.calls(name, "acquire"):  # a lock may stay locked
            return False
        if reads_metrics(self.uses, facilities := facilities_in([value])):
            return False
        # The trial restore does not compare what a helper keeps in a cached property.
        helpers = [each for each in walk([value], outside_machines) if not is_machine(each)]
        if any(
            self.uses.mentions(caches_of(cls))
            for cls in {*map(type, helpers)}
            if self.program.has(cls.__module__)
        ):
            return False
        return (
            (is_function or is_self_contained(value, self.program, apart_from=facilities))
            and not self.could_change(name, value, state)
            and checksum_of(value) is not None
        )

    def leaves_alone(self, name: str, value: Any) -> bool:
        """Like the opposite of `could_change`, but the code must not compute names either."""
        return not (self.uses.mentions([*_REFLECTION, *_INDIRECTION]) or self.could_change(name, value))

    def could_read(self, name: str) -> bool:
        return self.uses.mentions([name, *_REFLECTION, *_INDIRECTION])

    def computes_own_names(self) -> bool:
        """Whether the code visibly reaches attributes of `self` without naming them."""
        return self.uses.applies_to_self([*_REFLECTION, *_INDIRECTION])

    def could_use(self, name: str) -> bool:
        return name in self.uses.assigned or self.could_read(name)

    def could_reach(self, owner: Any, name: str) -> bool:
        """Like `could_use`, but also through an object that the attribute now shares with another one."""
        own = all_attributes(owner)
        if name not in own or self.could_use(name) or is_machine(own[name]):
            return True
        return _is_shared(name, own)

    def never_changes(self, initial: Any, name: str) -> bool:
        """Whether an attribute keeps its initial value, unless it is changed from outside, like a callback.

        Args:
            initial: A state machine in its initial state.
        """
        own = all_attributes(initial)
        if name not in own or is_machine(own[name]) or _is_shared(name, own):
            return False
        cls = type(initial)
        restoring = Changes(initial, (), [getattr(cls, each) for each in ("restore", *hooks_of(cls))])
        return all(each.leaves_alone(name, own[name]) for each in (self, restoring))


def reads_metrics(uses: Uses, facilities: Iterable[Any]) -> bool:
    """Whether code may read back a Prometheus metric among some facilities, which makes that state."""
    return any(facility_of(type(each)).startswith("prometheus_client.") for each in facilities) and (
        uses.mentions(["collect", "generate_latest", "get_sample_value"])
        or any(uses.calls(name, "get") for name in ("_count", "_sum", "_value"))
    )


def _is_shared(name: str, own: dict[str, Any]) -> bool:
    others = (each for other, each in own.items() if other != name)
    return bool(ids := mutable_ids([own[name]])) and not ids.isdisjoint(mutable_ids(others))


def analyze_commands(machine: Any, classes: Iterable[type]) -> Changes | None:
    """Return what the commands of a state machine and of its parts do, or None if that is unknown."""
    try:
        methods = [each for part in by_prefix(machine).values() for each in methods_of(part, COMMANDS)]
        return Changes(machine, COMMANDS, [*methods, *classes])
    except Exception:  # Looking at an object can run any code of its class.
        return None


def checksum_of(setting: Any, *, is_ordered: bool = False, token: Token = token) -> int | None:
    """Return a checksum that is the same in every process, or None if there is none.

    Without one, nobody could tell that a setting has changed, so it counts as state. The options are
    those of `Checksums`. Only the automatic build may use them, because snapshots store the other checksums.
    """
    if is_larger(setting, _VALUES_MAX):
        return None
    try:
        if others := [*filter(is_machine, walk([setting], outside_machines)), *facilities_in([setting])]:
            setting = copy_of(setting, [(each, object()) for each in others])
        (sums := Checksums(2 * _VALUES_MAX, is_ordered=is_ordered, token=token)).add([setting])
        return checksum(sorted(each for each in sums.by_column().items() if "#" not in each[0]))
    except Exception:
        return None


def mutable_ids(values: Iterable[Any]) -> set[int]:
    """Return the IDs of the mutable objects in some values."""
    return {id(each) for each in walk(values, outside_machines) if is_mutable(each)}
