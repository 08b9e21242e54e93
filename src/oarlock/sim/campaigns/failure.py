"""Saves a failed simulation to a file: its parameters and faults, the error, and the software versions.

For example, `seed-17.json` describes the failure of seed 17. The file contains all parameters and faults,
because a later simulator version may derive different ones from the same seed. `seed-17.log` holds the tail
of the event log, and `seed-17.html` visualizes a linearizability violation, if there is one.

Failure files are untrusted input, so they are validated against the types of `Plan` before use.
"""

import os
import platform
import re
from importlib import metadata
from pathlib import Path

import msgspec

from oarlock.errors import UsageError
from oarlock.host.text_files import decode_text
from oarlock.sim.campaigns.worker import Outcome
from oarlock.sim.engine.event_log import legend
from oarlock.sim.plan import FORMAT as PLAN_FORMAT
from oarlock.sim.plan import Plan
from oarlock.sim.simulation import WORKLOADS

FORMAT = 1
_BYTES_MAX = 4 << 20
_FAILURE_CHARACTERS_MAX = 4_000


class FailureFileError(UsageError):
    """A file is not a valid failure file, or this version cannot replay it."""


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """A failed simulation, as stored in a file."""

    oarlock_failure: int = FORMAT
    """The file format version."""
    plan: Plan
    failure: str
    """The error, in one line."""
    phase: str = ""
    """The phase that failed, as in `Report.phase`, or "" if the run did not end normally."""
    seconds: float = 0.0
    """Simulated seconds until the failure."""
    digest: str = ""
    """A digest of the event log, which shows whether a replay is identical to the original run."""
    events: int = 0
    versions: dict[str, str] = {}


def failure_of(outcome: Outcome) -> Failure:
    """Convert the outcome of a failed run to a `Failure`."""
    failure = (outcome.failure or "")[:_FAILURE_CHARACTERS_MAX]
    names = ("phase", "seconds", "digest", "events") if outcome.report else ()
    details = {name: getattr(outcome.report, name) for name in names}
    return Failure(plan=outcome.plan, failure=failure, versions=versions(), **details)


def versions() -> dict[str, str]:
    """Return the versions of everything that a run depends on."""
    import lmdb

    return {
        "oarlock": metadata.version("oarlock"),
        "python": platform.python_version(),
        "lmdb": ".".join(map(str, lmdb.version())),
        "msgspec": msgspec.__version__,
    }


def save(outcome: Outcome, path: Path) -> None:
    """Save a failure to a file, with its event log and HTML page alongside.

    Raises:
        UsageError: a file cannot be written.
    """
    text = msgspec.json.format(msgspec.json.encode(failure_of(outcome)), indent=1)
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        _write(path, text + b"\n")
        if outcome.lines:
            lines = [*(f"# {line}" for line in legend()), *outcome.lines]
            _write(path.with_suffix(".log"), ("\n".join(lines) + "\n").encode("utf-8", "backslashreplace"))
        if outcome.report is not None and outcome.report.page:
            _write(path.with_suffix(".html"), outcome.report.page.encode("utf-8", "backslashreplace"))
    except OSError as error:
        raise UsageError(f"{path}: cannot store the failure: {error.strerror or error}") from None


def _write(path: Path, data: bytes) -> None:
    """Write a file atomically."""
    aside = path.with_name(f"{path.name}.tmp")
    aside.write_bytes(data)
    os.replace(aside, path)


def load(path: Path) -> Failure:
    """Load a failure from a file.

    Raises:
        FailureFileError: the file cannot be read, is not a failure file, or cannot be replayed by this
            version.
    """
    try:
        with path.open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except OSError as error:
        raise FailureFileError(f"{path}: {error.strerror or error}") from None
    if len(data) > _BYTES_MAX:
        raise FailureFileError(f"{path}: larger than {_BYTES_MAX >> 20} MiB: not a failure of the simulator")
    try:
        text = decode_text(data, str(path))
        failure = msgspec.json.decode(text, type=_Header)
    except msgspec.DecodeError, UsageError:
        raise FailureFileError(
            f"{path}: not a failure of the simulator (JSON with the field oarlock_failure)"
        ) from None
    for name, number, known in (
        ("failure", failure.oarlock_failure, FORMAT),
        ("plan", failure.plan.format, PLAN_FORMAT),
    ):
        if number != known:
            raise FailureFileError(f"{path}: a {name} of format {number}; this version reads format {known}")
    try:
        stored = msgspec.json.decode(text, type=Failure)
    except msgspec.DecodeError as error:
        raise FailureFileError(f"{path}: {error}") from None
    if (workload := stored.plan.parameters.workload) not in WORKLOADS:
        names = ", ".join(sorted(WORKLOADS))
        raise FailureFileError(f"{path}: unknown workload {workload!r} (known: {names})")
    return stored


class _PlanHeader(msgspec.Struct):
    format: int = PLAN_FORMAT


class _Header(msgspec.Struct):
    oarlock_failure: int
    plan: _PlanHeader


_EXCEPTION = r"[A-Z]\w*(?:\.\w+)*"
_PREFIX = re.compile(rf"(?:(?:n#|a client|the simulator itself|{_EXCEPTION}): )*")


def kind(failure: str) -> str:
    """Return the kind of a failure: its message without numbers, names and details.

    Everything after the first colon counts as detail.
    """
    text = re.sub(r"'[^']*'|\"[^\"]*\"|b'[^']*'", "'…'", failure)
    text = re.sub(r"\bn\d+(?:(?:,| and) n\d+)*\b", "n#", text)
    text = re.sub(r"\b(?:0x)?\d+(?:\.\d+)?(?:[a-f]\w*)?\b", "#", text)
    found = _PREFIX.match(text)
    start = 0 if found is None else found.end()
    head, _, _ = text[start:].partition(":")
    return (text[:start] + head).strip()[:200]
