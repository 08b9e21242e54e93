"""Identifies the code behind the name of a build, because a program can be edited and keep its name.

A named build is identified by its source files. An automatic one is not, because line endings or a constant
for each host would then keep members apart for ever, and a comment would start a deployment. Its files only
count while a value that differs between hosts leaves no majority: see `rules.wanted_basis`.

On SQLite, the automatic build is the version of the class. Only the leader runs a command there, so an edit
cannot make the members differ. What has to be prevented is that code meets the tables of another version.
"""

from collections.abc import Collection
from contextlib import suppress
from decimal import getcontext
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from msgspec.structs import replace

from oarlock.library.builds.program_files import ProgramFiles, checksum_of_text
from oarlock.library.source_code import code_of
from oarlock.library.versions.code_identity import Survey, settings_of
from oarlock.library.versions.indirect_code import checksum_in_build, reached_by_commands
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import Program, package_of
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.built_in.tenure import AUTOMATIC, AutomaticBuild, Basis, Build, runs_application
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.versions import SWITCH

_PYTHON = "the version of Python"
_INDIRECT = "a function that commands call indirectly"
_IMPORTED = "a module that a command imports inside a function"
_NAMES_MAX = 5


class BuildIdentity(NamedTuple):
    """A member's build, with the checksums that `Tenure.commands` lists."""

    build: Build
    commands: dict[str, int]
    """By the name of the command."""
    inputs: dict[str, int]
    """For an automatic build: what else can change the effect of any command, by its description."""
    declarations: dict[str, int]
    """Likewise, for what makes another build, but leaves the effect of an unchanged command as it is."""

    @property
    def checksums(self) -> tuple[int, ...]:
        return tuple(sorted([*self.commands.values(), *self.inputs.values(), *self.declarations.values()]))

    @property
    def shared_by_hosts(self) -> int:
        """A checksum of those `inputs` and `declarations` that only an edit can change."""
        return checksum([self.inputs.get(_INDIRECT), self.declarations])

    def is_unchanged(self, command: str, other: Collection[int]) -> bool:
        """Whether a command has the same effect in the build with some `checksums`."""
        return all(each in other for each in (self.commands.get(command), *self.inputs.values()))

    def difference(self, other: Collection[int]) -> str:
        """Name what an automatic build does not share with the one that has some `checksums`."""
        commands = {f"the command {name}": each for name, each in self.commands.items() if name != SWITCH}
        described = self.inputs | commands | {"an upgrade": self.commands[SWITCH]} | self.declarations
        names = [name for name, each in described.items() if each not in other]
        if self.inputs[_PYTHON] not in other:
            return _PYTHON  # All bytecode differs then.
        more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
        return ", ".join(names[:_NAMES_MAX]) + more or "a command or a setting that this code lacks"


def default_build(adapter: MachineAdapter) -> str:
    """Return the name of the build of a state machine for which the program passes none, or ""."""
    modules = (type(each).__module__ for each in (adapter.backend.machine, *adapter.parts))
    has_own_code = any(package_of(each) != "oarlock" for each in modules)
    is_covered = isinstance(adapter.backend, ObjectBackend) or adapter.executor is not None
    return AUTOMATIC if has_own_code and is_covered else ""


def identify_build(name: str, adapter: MachineAdapter, survey: Survey) -> BuildIdentity:
    """Describe the build of a state machine that is still in its initial state."""
    if not name:
        return BuildIdentity(Build(""), {}, {}, {})
    if name == AUTOMATIC and adapter.executor is not None:
        return BuildIdentity(Build.of_version(adapter.code_version), {}, {}, {})
    cls = type(adapter.backend.machine)
    # All commands depend on a method such as `FlaskMachine.create_app`, although none of them names it.
    program_files = ProgramFiles(adapter, survey.names.union(getattr(cls, "__oarlock_prepares__", ())))
    if name == AUTOMATIC:
        return _automatic_build(adapter, survey, program_files)
    sources = crc32(cls.__qualname__.encode(), code_of(map(Path, program_files.of_class()))) or 1
    logic = survey.code.logic | {SWITCH: survey.upgrades}
    if adapter.backend.machine is not adapter.machine:  # All commands of a `Machine` run its method `apply`.
        logic = dict.fromkeys(logic, logic["apply"])
    commands = {each: crc32(each.encode(), logic[each]) for each in logic if runs_application(each)}
    return BuildIdentity(Build(name, sources), commands, {}, {})


def _automatic_build(adapter: MachineAdapter, survey: Survey, program_files: ProgramFiles) -> BuildIdentity:
    schema, declared = adapter.schema, adapter.commands.declared
    commands: dict[str, object] = {
        name: (
            logic,
            survey.details[name],
            _stable(schema.parameters.get(name, [])),
            _stable(schema.results.get(name, [])),
        )
        for name, logic in survey.code.logic.items()
        if runs_application(name)
    }
    commands[SWITCH] = survey.upgrades
    inputs: dict[str, object] = {_PYTHON: survey.code.python, "a validator": survey.validators}
    inputs["the default of a field"] = survey.defaults
    decimal = adapter.context.run(getcontext)
    inputs["the decimal context"] = decimal.prec, decimal.rounding
    machine = adapter.backend.machine
    program = Program(map(type, (machine, *adapter.parts)))
    for name, _ in settings_of(adapter):
        inputs[f"the setting {name}"] = checksum_in_build(attributes(machine)[name], program)
    imported: set[str] = set()
    with suppress(Exception):  # Looking at an object can run any code of its class.
        reached = reached_by_commands(adapter, survey.named_functions)
        inputs["a table, an enum or a global setting"] = reached.values
        inputs[_INDIRECT] = reached.indirect
        inputs["the base of an exception, or the comparison of a dataclass"] = reached.classes
        imported = program_files.imported_by(reached.functions)
    declarations: dict[str, object] = {
        "the type of the state": {path: _stable(each) for path, each in schema.state.items()},
        "a declaration of the class": (declared.version, schema.retired, sorted(declared.skip)),
    }
    identity = BuildIdentity(Build(AUTOMATIC), *map(_checksums_of, (commands, inputs, declarations)))
    sums = {Basis.WITHOUT_IMPORTS: crc32(repr(identity.checksums).encode())}
    if imported:
        identity.inputs.update(_checksums_of({_IMPORTED: checksum_of_text(imported)}))
    sums[Basis.EFFECT] = crc32(repr(identity.checksums).encode())
    files = program_files.imported_by_class() | imported
    sums[Basis.FILES] = crc32(type(machine).__qualname__.encode(), checksum_of_text(files))
    all_sources = tuple(sums[each] or 1 for each in Basis)
    return identity._replace(build=AutomaticBuild(AUTOMATIC, all_sources[Basis.EFFECT], all_sources))


def _stable(types: Types) -> Types:
    """Leave out the checksums of defaults, which can depend on the order of a set or on the time of day."""
    return [
        replace(each, values=[], fresh=[], unordered={}) if each.kind in ("record", "array") else each
        for each in types
    ]


def _checksums_of(values: dict[str, object]) -> dict[str, int]:
    return {name: crc32(f"{name} {checksum(each)}".encode()) for name, each in values.items()}
