"""Describes the code that has run the commands of a piece, and compares it with the code that restores it."""

from zlib import crc32

from oarlock.library.backup.pieces import Writer
from oarlock.library.builds.identity import BuildIdentity
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.machine.analysis.contents import package_of
from oarlock.machine.built_in.tenure import Build, Tenure


def writer_of(machine: CheckedMachine) -> Writer:
    """Describe a member's code."""
    adapter = machine.adapter
    name, engine = type(adapter.backend.machine).__name__, adapter.backend.engine
    modules = (type(each).__module__ for each in (adapter.backend.machine, *adapter.parts))
    # The commands of Oarlock's own classes do the same in every release.
    if not adapter.execution.replay_runs_code or all(package_of(each) == "oarlock" for each in modules):
        return Writer(name, engine)
    identity = _identity_of(machine, machine.tracker.own.name)
    return Writer(name, engine, identity.build.name, _sources_of(identity.build), identity.checksums)


def code_number(writer: Writer, tenure: Tenure) -> int:
    """Return a number that all members with one build share; 0 if their entries need no code."""
    if not writer.sources:
        return 0
    sources = tenure.sources if tenure.sources in writer.sources else writer.sources[0]
    return crc32(f"{writer.build} {sources}".encode()) or 1


def unchanged_commands(machine: CheckedMachine, writer: Writer, *, knows_build: bool) -> set[str] | None:
    """Return the commands that do here what they did on a writer, or None if all do.

    Args:
        knows_build: Whether the program has named the machine's build. A tool only gets its class.
    """
    if not writer.sources:
        return None
    identity = _identity_of(machine, writer.build)
    if knows_build and identity.build.name != writer.build:
        return set()
    ours, in_force = _sources_of(identity.build), machine.adapter.extensions.tenure.sources
    if any(ours) and (ours[0] == writer.sources[0] or in_force in {*ours} & {*writer.sources}):
        return None
    return {name for name in identity.commands if identity.is_unchanged(name, writer.commands)}


def _identity_of(machine: CheckedMachine, build: str) -> BuildIdentity:
    if build:
        return machine.tracker.identity
    commands = {name: crc32(name.encode(), each) for name, each in machine.code.commands.items()}
    return BuildIdentity(Build("", machine.code.sources), commands, {}, {})


def _sources_of(build: Build) -> tuple[int, ...]:
    return getattr(build, "all_sources", ()) or (build.sources,)
