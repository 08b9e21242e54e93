"""Hidden keys and the intake of a queue cannot be told from keys and items that were handled at once."""

import json
import os
import subprocess
import sys
from random import Random
from typing import Any

import pytest

from oarlock.batteries import intake
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in import timeline
from oarlock.machine.built_in.deadlines import Unexpired
from oarlock.machine.built_in.timeline import Run, Timeline
from tests.machine.built_in.expiry_histories import MACHINES, SCRIPTS, history, play
from tests.older_release import environment_of
from tests.settings import scaled, seed_or

SEEDS = range(seed_or(0), seed_or(0) + scaled(6, nightly=120))
EAGER_RELEASE = "10075acc"
"""Oarlock 0.3, which removes every key at the moment of its expiry."""


@pytest.fixture(scope="module")
def eager(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[Any]]:
    environment = os.environ | environment_of(EAGER_RELEASE, tmp_path_factory)
    program = (
        sys.executable,
        "-m",
        "tests.machine.built_in.expiry_histories",
        str(SEEDS.start),
        str(SEEDS.stop),
    )
    return json.loads(subprocess.run(program, env=environment, stdout=subprocess.PIPE, check=True).stdout)


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.parametrize("kind", MACHINES)
def test_results_checksums_and_snapshots_are_those_of_an_eager_release(kind, eager, monkeypatch):
    monkeypatch.setattr(timeline, "RUN_MAX", 8)
    monkeypatch.setattr(intake, "PIECE", 2)
    views, create = [], Unexpired.__init__
    monkeypatch.setattr(Unexpired, "__init__", lambda *all_: views.append(1) or create(*all_))
    for seed, expected in zip(SEEDS, eager[kind], strict=True):

        def slow_down(adapter: MachineAdapter, seed: int = seed) -> None:
            adapter.extensions.cleanup.step = seed % 3
            if seed % 2:
                adapter.extensions.cleanup.note_key = lambda: None

        for place, (found, wanted) in enumerate(zip(history(kind, seed, slow_down), expected, strict=True)):
            assert found == wanted, f"seed {seed}, after {expected[max(place - 12, 0) : place]}"
    assert len(views) > 10 * len(SEEDS)


@pytest.mark.sampled(5)
@pytest.mark.peers
@pytest.mark.parametrize("script", SCRIPTS)
def test_iterators_copies_and_moved_batteries_behave_as_in_an_eager_release(script, eager):
    for step in (1, 7, 1000):

        def slow_down(adapter: MachineAdapter, step: int = step) -> None:
            adapter.extensions.cleanup.step = step

        assert list(play(script, slow_down)) == eager[script], f"in steps of {step}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_timeline_is_a_sorted_list_of_few_short_runs(seed, monkeypatch):
    monkeypatch.setattr(timeline, "RUN_MAX", 16)
    random, line, model = Random(seed), Timeline(Run), []
    for number in range(3000):
        bound = random.randrange(100), number
        before = [each for each in model if each < bound]
        assert line.count(bound) == len(before)
        assert line.after(bound) == next(iter(model[len(before) :]), None)
        if random.random() < 0.003:
            assert [each for run in line.cut(bound) for each in run] == before
            del model[: len(before)]
        elif model and random.random() < (0.2, 0.7)[number // 500 % 2]:
            line.remove(model.pop(random.randrange(len(model))))
        else:
            line.add(bound)
            model = sorted([*model, bound])
        assert ([each for run in line.runs for each in run], len(line)) == (model, len(model))
        assert all(0 < len(run) <= 16 for run in line.runs)
        assert len(line.runs) <= len(model) // 2 + 2
