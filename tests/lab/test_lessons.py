"""Each lesson is played by the production core, and its story compared with the transcript in `transcripts/`.

After a change that is meant to show here: ``pytest tests/lab/test_lessons.py --rewrite``, then read the diff,
and whether the captions still say what happens.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from oarlock.lab.advance import advance
from oarlock.lab.export import page_files
from oarlock.lab.lessons import LESSONS, Lesson, Scene
from oarlock.lab.rules import RULES
from oarlock.lab.run import Run, state_at

TRANSCRIPTS = Path(__file__).parent / "transcripts"
each_lesson = pytest.mark.parametrize("lesson", LESSONS, ids=[lesson.name for lesson in LESSONS])


def transcript(scene: Scene, run: Run) -> Iterator[str]:
    """Commands, captions and the story from the first step to the last, then the logs at that moment."""
    moments = [(when, 0, f"> {text}") for when, text in run["commands"]]
    moments += [(step.time, 3, f"“{step.text}”") for step in scene.steps]
    for event in run["events"]:
        match event[1:]:
            case "story", _, text, section:
                moments.append((event[0], 2, f"  {text}" + (f" ({section})" if section else "")))
            case "client", number, fields:
                said = fields["outcome"] or f"n{fields['member']}, {fields['text']}"
                moments.append((event[0], 2, f"  client {number}: {said}"))
            case "broken", violated, text:
                moments.append((event[0], 2, f"  VIOLATED: {violated}. {text}"))
    for when, _, text in sorted(moments, key=lambda moment: moment[:2]):
        if scene.steps[0].time <= when <= scene.steps[-1].time:
            yield f"{when:6.3f} {text}"
    state = state_at(run, scene.steps[-1].time)
    for member, fields in state.members.items():
        log = " ".join(f"{index}:{entry[0]}:{entry[2]}" for index, entry in state.logs[member].items())
        yield f"n{member} {fields['role']}, term {fields['term']}, committed {fields['commit']}: {log}"


@pytest.mark.sampled(7)
@pytest.mark.processes
@each_lesson
def test_the_lesson_goes_as_written(lesson: Lesson, rewrite: bool) -> None:
    happened = ""
    for scene in lesson.scenes:
        run = advance(scene.commands, scene.until, scene.seed)
        heading = f"---- without {scene.without}" if scene.without else "---- with all rules"
        happened += "\n".join([heading, *transcript(scene, run), ""])
        violated = {event[2] for event in run["events"] if event[1] == "broken"}
        if not scene.without:
            assert not violated
        elif lesson is not LESSONS[0]:  # the opening lesson only shows two copies that disagree
            assert RULES[scene.without].promise in violated
        for step in scene.steps:
            story = [event[3] for event in run["events"] if event[1] == "story" and event[0] <= step.time]
            assert not step.code or any(step.code in sentence for sentence in story), step.code
    path = TRANSCRIPTS / f"{lesson.name}.txt"
    if rewrite:
        path.write_text(happened)
    assert happened == path.read_text()


@pytest.mark.slow
def test_a_replacement_ends_with_the_old_or_the_new_members_whenever_the_leader_stops() -> None:
    """The claim in the summary of the lesson on joint consensus."""
    commands = [(0, "cluster 3"), (0.05, "time_out 1"), (1, "learn 4 5 6"), (2, "replace 4 5 6 | 1 2 3")]
    results = set()
    for milliseconds in range(2001, 2200, 15):
        lost = [(milliseconds / 1000, text) for text in ("cut 1", "crash 1")]
        run = advance([*commands, *lost, (5, "heal"), (5, "restart 1")], 9)
        assert not any(event[1] == "broken" for event in run["events"])
        leaders = [member for member in state_at(run, 9).members.values() if member["role"] == "leader"]
        assert [member["outgoing"] for member in leaders] == [[]]
        results.add(tuple(leaders[0]["voters"]))
    assert results == {(1, 2, 3), (4, 5, 6)}


def test_names_are_unique_and_every_transcript_has_a_lesson() -> None:
    assert sorted(path.stem for path in TRANSCRIPTS.iterdir()) == sorted(lesson.name for lesson in LESSONS)


def test_the_lessons_reveal_each_part_of_the_page_once() -> None:
    listed = page_files()["lesson.js"].partition("PARTS = ")[2].partition(";")[0]
    steps = [step for lesson in LESSONS for scene in lesson.scenes for step in scene.steps]
    assert sorted(" ".join(step.reveals for step in steps).split()) == sorted(
        re.findall(r'"([\w-]+)"', listed)
    )


@each_lesson
def test_a_lesson_asks_for_a_prediction_and_ends_with_a_summary(lesson: Lesson) -> None:
    assert any(step.choices for scene in lesson.scenes for step in scene.steps)
    assert lesson.remember
    for scene in lesson.scenes:
        times = [step.time for step in scene.steps]
        assert [*times, scene.until] == sorted([*times, scene.until])
        assert not scene.steps[-1].choices, "no step shows the outcome"
