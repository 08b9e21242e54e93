"""Presents verdicts: as text for the terminal, and as JSON for the lab's page. Runs no learner's code."""

import inspect
import textwrap
from collections.abc import Iterator, Sequence

import msgspec

from oarlock.lab.exercises import template
from oarlock.lab.exercises.catalogue import EXERCISES
from oarlock.lab.exercises.verdict import FILE, TOGETHER, Call, Flaw, ScriptLine, Verdict
from oarlock.lab.run import Run

STORY_LINES = 12
"""The number of events before a failure that the terminal shows. The lab shows all."""

_TITLES = {
    FILE: "The file",
    **{each.name: f"{number}. {each.title}" for number, each in enumerate(EXERCISES.values(), 1)},
    TOGETHER: "All that passed, together",
}


def template_source() -> str:
    """Return the learner's file, with all functions empty."""
    return inspect.getsource(template)


def for_page(verdicts: Sequence[Verdict] = ()) -> bytes:
    """Return what the page needs for the exercises, with the verdicts of `oarlock lab check`, if any."""
    return msgspec.json.encode({"template": template_source(), "titles": _TITLES, "verdicts": verdicts})


def summary(verdict: Verdict) -> str:
    """Return a verdict as a row of a table, or an empty string if there is nothing to say."""
    if verdict.status == "skipped" or (verdict.name == FILE and verdict.status == "passed"):
        return ""
    outcome = {
        "passed": f"passed {verdict.runs} runs",
        "failed": f"FAILED: {_cause(verdict)}",
        "empty": "not written yet",
        "missing": "not in the file",
    }[verdict.status]
    return f"{_TITLES[verdict.name]:28}{verdict.name if verdict.name in EXERCISES else '':24}{outcome}"


def _cause(verdict: Verdict) -> str:
    return verdict.violated or (f"{verdict.flaw.kind} result" if verdict.flaw else "error")


def details(verdicts: Sequence[Verdict], file: str, source: str) -> str:
    """Return the explanation of each failure, and what to do next."""
    lines: list[str] = []
    for verdict in verdicts:
        if verdict.status == "failed":
            lines += ["", f"---- {_TITLES[verdict.name]}", *_failure(verdict, file, source)]
    return "\n".join([*lines, "", _conclusion(verdicts)])


def _conclusion(verdicts: Sequence[Verdict]) -> str:
    if verdicts[0].status == "failed":
        return "The file could not be loaded, so no function was checked."
    passed = sum(each.status == "passed" for each in verdicts if each.name in EXERCISES)
    count = f"{passed} of {len(EXERCISES)} functions pass."
    remaining = [each for each in verdicts if each.status != "passed" and each.name in EXERCISES]
    if remaining and remaining[0].status == "missing":
        source = "`oarlock lab exercises new.py` writes a file from which you can copy it"
        return f"{count} Next: {remaining[0].name}, which is not in your file. {source}."
    if remaining:
        return f"{count} Next: {remaining[0].name}."
    return f"{count} You have written Raft." if verdicts[-1].status == "passed" else count


def _failure(verdict: Verdict, file: str, source: str) -> Iterator[str]:
    place = f"{file}:{verdict.line}" if verdict.line else file
    call = verdict.call
    if verdict.violated:
        yield ""
        yield f"Violated: {verdict.violated}. {verdict.promise}"
        yield verdict.text
    elif verdict.text:
        yield ""
        yield f"{place}: {verdict.text}"
        if verdict.line:
            yield from (f"    {line.strip()}" for line in source.split("\n")[verdict.line - 1 : verdict.line])
    if call:
        where = f" on n{call.member}" if call.member else ""
        where += "" if call.time is None else f" at {call.time:.3f} s"
        yield ""
        yield f"The call that decided it{where} ({place}):" if verdict.violated else f"The call{where}:"
        yield from _call(call)
    if verdict.flaw:
        yield from _flaw(verdict.flaw, call, place)
    if verdict.run and verdict.violated:
        yield from _run(verdict.run, verdict.script)
    elif not verdict.text:
        yield "None of the simulated runs went wrong because of it, but a real cluster can."


def _flaw(flaw: Flaw, shown_already: Call | None, place: str) -> Iterator[str]:
    if flaw.call != shown_already:
        yield ""
        yield f"For this input ({place}):"
        yield from _call(flaw.call)
    yield f"This result is {flaw.kind}. {flaw.reason}"


def _call(call: Call) -> Iterator[str]:
    yield f"    {call.text}"
    if call.result is not None:
        agrees = call.expected in (None, call.result)
        contrast = "" if agrees else f", but the paper's rule gives {call.expected}"
        yield f"    returned {call.result}{contrast}"
    if call.output:
        yield "It printed:"
        yield textwrap.indent(call.output.rstrip(), "    ")


def _run(run: Run, script: Sequence[ScriptLine]) -> Iterator[str]:
    yield ""
    yield "The shortest run found:"
    width = max(len(line.command) for line in script)
    yield from (f"  {line.time:7.3f} s  {line.command:{width}}  {line.meaning}" for line in script)
    story = []
    for time, kind, *fields in run["events"]:
        if kind in ("story", "broken"):
            story.append(f"  {time:7.3f} s  {fields[1]}")
        if kind == "broken":
            break
    yield ""
    yield "How it ends:"
    yield from story[-STORY_LINES:]
