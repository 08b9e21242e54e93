"""Computes the responses to the lab's web page: the table of contents, lessons, and simulations.

`oarlock lab` serves these responses over HTTP. The static site stores the table of contents and the lessons
as files, and computes runs by calling `answer_to` in the browser. Importing this module takes a moment,
because it loads the simulator.
"""

import threading
from functools import cache
from typing import Any, Final

import msgspec
from msgspec.json import encode

from oarlock.errors import UsageError
from oarlock.lab.advance import advance
from oarlock.lab.examples import EXAMPLES
from oarlock.lab.exercises.report import for_page
from oarlock.lab.export import render_page
from oarlock.lab.lessons import CHAPTERS, LESSONS, Scene
from oarlock.lab.rules import RULES
from oarlock.lab.run import Run

SAVED_CODE_SECONDS: Final = 30.0
"""A simulation that is saved as HTML includes source listings only for this many final seconds."""
_LOCK: Final = threading.Lock()
"""Simulations run one at a time."""


class _Request(msgspec.Struct):
    """The arguments of `advance`, or the name of a lesson to save."""

    until: float = 0
    commands: list[tuple[float, str]] = []
    seed: int = 1
    since: float | None = None
    code_since: float | None = None
    lesson: str = ""
    step: int = 0
    time: float | None = None
    """The step and the moment at which a saved page opens."""


def answer_to(path: str, body: bytes) -> tuple[str, bytes]:
    """Return the content type and body of the response to a request for `path`.

    Raises:
        UsageError: the request is invalid.
    """
    if path == "/contents.json":
        return "application/json", encode(_contents())
    if path == "/exercises.json":
        return "application/json", for_page()
    with _LOCK:
        if path.startswith("/lessons/"):
            return "application/json", encode(_lesson(path.removeprefix("/lessons/").removesuffix(".json")))
        try:
            request = msgspec.json.decode(body, type=_Request)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise UsageError(f"invalid request for a run: {error}") from None
        arguments = request.commands, request.until, request.seed
        if path != "/save":
            return "application/json", encode(advance(*arguments, request.since, request.code_since))
        if request.lesson:
            saved = _lesson(request.lesson)
        else:
            saved = advance(*arguments, code_since=request.until - SAVED_CODE_SECONDS)
        return "text/html", render_page({**saved, "opens": _fields(request, "step", "time")}).encode()


def _contents() -> dict[str, Any]:
    return {
        "chapters": [
            {"title": title, "lessons": [_fields(lesson, "name", "title") for lesson in lessons]}
            for title, lessons in CHAPTERS.items()
        ],
        "rules": [
            {**_fields(rule, "name", "sentence", "section", "promise"), "example": EXAMPLES[rule.name]}
            for rule in RULES.values()
        ],
    }


@cache
def _lesson(name: str) -> dict[str, Any]:
    """Return a lesson, together with the simulated events of each of its scenes.

    The ``known`` field lists the symbols and controls that earlier lessons have introduced.
    """
    known: list[str] = []
    for lesson in LESSONS:
        reveals = [part for scene in lesson.scenes for step in scene.steps for part in step.reveals.split()]
        if lesson.name == name:
            # Lessons that list no events omit the code, which keeps a first visit small.
            scenes = [_scene(scene, with_code="story" in known + reveals) for scene in lesson.scenes]
            about = _fields(lesson, "name", "title", "remember", "differs")
            return {**about, "known": known, "scenes": scenes}
        known += reveals
    raise UsageError(f"there is no lesson {name[:40]!r}; there are: {', '.join(e.name for e in LESSONS)}")


def _scene(scene: Scene, *, with_code: bool) -> dict[str, Any]:
    run = advance(scene.commands, scene.until, scene.seed, code_since=0 if with_code else None)
    steps = [
        {
            **msgspec.structs.asdict(step),
            "marks": step.marks.split(),
            "reveals": step.reveals.split(),
            "code": _position_of(step.code, step.time, run) if step.code else None,
        }
        for step in scene.steps
    ]
    return {"run": run, "steps": steps}


def _position_of(words: str, time: float, run: Run) -> int:
    """Return the index of the last ``story`` event that contains `words` and is no later than `time`."""
    events = enumerate(run["events"])
    found = [at for at, event in events if event[0] <= time and event[1] == "story" and words in event[3]]
    if not found:
        raise LookupError(f"no event up to {time} s contains {words!r}: update the lesson")
    return found[-1]


def _fields(value: object, *names: str) -> dict[str, object]:
    return {name: getattr(value, name) for name in names}
