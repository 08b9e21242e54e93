"""Links and runs of release 0.1 show the same cluster today. That release wrote `release_0_1.json`."""

from __future__ import annotations

import json
from pathlib import Path
from urllib.parse import parse_qs

import pytest

from oarlock.cli import run as oarlock
from oarlock.lab.advance import advance
from oarlock.lab.lessons import NUMBERED
from oarlock.lab.run import State, state_at

RELEASED = json.loads(Path(__file__).with_name("release_0_1.json").read_text())


def ring(state: State) -> list[str]:
    """Return the accessible names that the page gives the members."""
    names = []
    for member, fields in sorted(state.members.items()):
        learns = member in fields["learners"] and fields["role"] == "follower"
        role = "learner" if learns else fields["role"]
        last = max(state.logs[member], default=fields["base"])
        names.append(
            f"n{member}, {role} in term {fields['term']}, log to {last}, committed {fields['commit']}"
        )
    return names


@pytest.mark.processes
@pytest.mark.parametrize("fragment", RELEASED["links"], ids=lambda fragment: fragment[:20])
def test_a_link_leads_to_the_same_state(fragment: str) -> None:
    words = parse_qs(fragment[1:])
    moment = float(words["t"][0])
    if "lesson" in words:
        scene = NUMBERED[int(words["lesson"][0]) - 1].scenes[0]
        run = advance(scene.commands, moment, scene.seed)
    else:
        commands = [(float(when), text) for when, text in (line.split(" ", 1) for line in words["do"])]
        run = advance(commands, moment, int(words["seed"][0]))
    assert "; ".join(ring(state_at(run, moment))) == RELEASED["links"][fragment]


def test_an_unknown_lesson_is_rejected_with_the_names_of_all(capfd: pytest.CaptureFixture[str]) -> None:
    assert oarlock(["lab", "--no-browser", "--lesson", "17"]) == 2
    assert "there is no lesson '17'; there are: why, election, " in capfd.readouterr().err
