"""Wrong answers fail with the right property, right ones pass, and mistakes are reported with their line."""

import inspect
import re

import pytest

from oarlock.lab.exercises import answers, scenarios, template
from oarlock.lab.exercises.catalogue import EXERCISES
from oarlock.lab.exercises.check import PATIENCE, check
from oarlock.lab.exercises.learner import STEPS_PER_TICK
from oarlock.lab.exercises.trial import EVENTS_MAX, PROGRESS, PROPERTIES, Trial
from oarlock.lab.exercises.verdict import FILE, TOGETHER
from oarlock.lab.play import play
from oarlock.raft import quorum
from tests.lab.exercises.solutions import COUNTS_OLD_TERMS, RIGHT, WRONG, file_with


def line_of(text, source):
    return source[: source.index(text)].count("\n") + 1


def test_each_function_of_the_file_has_an_exercise_and_is_tested_here():
    functions = [name for name, value in vars(template).items() if inspect.isfunction(value)]
    assert functions == [*EXERCISES] == [*RIGHT] == [*WRONG]
    for name in functions:
        assert "Dissertation: section" in getattr(template, name).__doc__
        assert inspect.signature(getattr(template, name)) == inspect.signature(
            getattr(answers, name), eval_str=True
        )
        assert len(RIGHT[name]) >= 2
        assert len(WRONG[name]) >= 2


def test_the_file_fits_beside_the_picture():
    assert [line for line in file_with().splitlines() if len(line) > 79] == []


@pytest.mark.sampled(10)
@pytest.mark.slow
@pytest.mark.parametrize(("name", "mistake"), [(name, each) for name in WRONG for each in WRONG[name]])
def test_a_wrong_answer_violates_its_property(name, mistake):
    body, violated = WRONG[name][mistake]
    source = file_with(**{name: body})
    verdict = check(source, name, shrink=False)
    assert (verdict.status, verdict.violated, verdict.promise) == ("failed", violated, PROPERTIES[violated])
    assert verdict.runs < len(scenarios.AIMED[name]), "only a random scenario finds it"
    assert verdict.line == line_of(f"def {name}(", source)
    assert verdict.call.result != verdict.call.expected
    # The call can be pasted into Python, and gives the result that is shown.
    namespace = {}
    exec(source, namespace)
    namespace |= {other: getattr(answers, other) for other in EXERCISES if other != name}
    assert repr(eval(verdict.call.text, namespace)) == verdict.call.result
    events = verdict.run["events"]
    assert [event[2:] for event in events if event[1] == "broken"] == [[violated, verdict.text]]
    assert [event[0] for event in events] == sorted(event[0] for event in events)
    assert any(event[1] == "story" and verdict.call.text in event[3] for event in events)


@pytest.mark.slow
def test_the_core_behaves_the_same_with_our_answers_as_without():
    names = [name for name in EXERCISES if name != "progress_after_reply"]  # the core backtracks faster
    verdict = check(inspect.getsource(answers), TOGETHER, names)
    run = verdict.run
    assert verdict.status == "passed"
    assert run["digest"] == play(run["commands"], run["until"], run["seed"])["digest"]


@pytest.mark.slow
def test_the_unchanged_core_passes_every_aimed_scenario():
    for scenario in dict.fromkeys(each for aimed in scenarios.AIMED.values() for each in aimed):
        trial = Trial(scenario, PATIENCE)
        trial.play()
        assert trial.violation is None, scenario
        assert len(trial.recorder.events) < EVENTS_MAX / 2


@pytest.mark.slow
def test_the_deciding_call_of_figure_8_is_the_commit_of_the_old_entry():
    verdict = check(file_with(new_commit_index=COUNTS_OLD_TERMS), "new_commit_index")
    assert verdict.text == "n5 leads term 5 without entry 3, which n1 applied."
    assert verdict.call.text.startswith(
        "new_commit_index(log=[0, 1, 2, 2, 4], current_term=4, commit_index=2"
    )
    assert (verdict.call.member, verdict.call.result, verdict.call.expected) == (1, "3", "2")
    assert len(verdict.run["commands"]) < len(scenarios.AIMED["new_commit_index"][1].commands) - 5


@pytest.mark.slow
def test_random_scenarios_find_mistakes_too(monkeypatch):
    monkeypatch.setitem(scenarios.AIMED, "is_up_to_date", ())
    verdict = check(file_with(is_up_to_date="return True"), "is_up_to_date")
    assert verdict.violated == "leader completeness"
    assert len(verdict.run["commands"]) < 10


def test_a_cluster_that_never_starts_needs_no_fault():
    verdict = check(file_with(grant_vote="return False"), "grant_vote")
    assert (verdict.violated, len(verdict.run["commands"])) == (PROGRESS, 1)
    told = [
        event[3] for event in verdict.run["events"] if event[1] == "story" and "would not vote" in event[3]
    ]
    assert told
    assert all(text.endswith("as your function decided.") for text in told)


@pytest.mark.parametrize("body", ["raise NotImplementedError", "pass", "...", "raise NotImplementedError()"])
def test_an_empty_function_is_not_judged(body):
    assert check(file_with(majority=body), "majority").status == "empty"


def test_an_empty_function_is_ours_while_the_file_loads():
    assert check(file_with() + "assert majority(4) == 3", FILE).status == "passed"


def test_an_empty_function_may_have_a_decorator():
    source = "def traced(function): return lambda size: function(size)\n@traced\ndef majority(size): pass"
    assert check(source, "majority").status == "empty"


@pytest.mark.slow
def test_a_function_may_be_deleted_or_assigned():
    assert check("def majority(size): return 1", "grant_vote").status == "missing"
    assert check(file_with() + "majority = lambda size: size // 2 + 1", "majority").status == "passed"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "blamed", "message"),
    [
        ("half = size // 2\nreturn half / 0", "return half / 0", "^ZeroDivisionError"),
        ("while True: pass", "while True", "endless loop"),
        ("while True:\n    try: size += 1\n    except BaseException: pass", "while True", "endless loop"),
        ("return next(n for n in iter(int, 1) if n)", "iter(int, 1)", "endless loop"),
        ("while size:\n    count = sum(1 for _ in range(5))", "while size", "endless loop"),
        ("for _ in range(2):\n    while size: pass", "while size", "endless loop"),
        ("def four(): return [*(n for n in range(4))]\nwhile four(): pass", "while four", "endless loop"),
        ("return majority(size + 0)", "return majority(size + 0)", "^RecursionError"),
        ("def f(n): return n and f(n - 1) + f(n - 1)\nreturn f(99)", "def f(n)", "100,000 steps"),
        ("return max(map(lambda n: n, iter(int, 1)))", "lambda n", "100,000 steps"),
        ("raise SystemExit(0)", "raise SystemExit", "^SystemExit"),
        ("return int(input('size? '))", "input(", r"^Nobody can answer `input\(\)`"),
        ("size // 2 + 1", "def majority", "has to be an int, not None. Does every path"),
        ("return size / 2 + 1", "def majority", "has to be an int, not 3.5"),
        ("return (n for n in [size])", "def majority", r"has to be an int, not <generator object>\.$"),
        ("return [map(int, [size]), None]", "def majority", r"not \[<map object>, None\]\.$"),
        ("return size + 1", "def majority", "has to be from 1 to 5"),
    ],
)
def test_a_mistake_in_the_code_is_reported_with_its_line_and_call(body, blamed, message):
    source = file_with(majority=body)
    verdict = check(source, "majority", shrink=False)
    assert (verdict.status, verdict.violated) == ("failed", None)
    assert re.search(message, verdict.text)
    assert verdict.call.text == "majority(size=5)"
    assert verdict.line == line_of(blamed, source)
    assert quorum.majority(4) == 3
    assert "learner" not in vars(quorum)


@pytest.mark.parametrize(
    ("source", "line", "message"),
    [
        ("\ndef majority(size)\n", 2, "^SyntaxError"),
        ("\n\nimport no_such_module", 3, "^ModuleNotFoundError"),
        ("while True: pass", 1, "endless loop"),
        ("def majority(size): return 1\ndef majority(size): pass", 2, "^`majority` is defined twice"),
        ("print('hello')", None, "has none of the functions"),
    ],
)
def test_a_file_that_cannot_be_loaded_says_why(source, line, message):
    verdict = check(source, FILE)
    assert (verdict.status, verdict.line) == ("failed", line)
    assert re.search(message, verdict.text)


def test_code_that_takes_steps_keeps_the_watchdog_from_firing():
    ticks = []
    source = file_with() + "for _ in range(50_000): pass"
    assert check(source, FILE, tick=lambda: ticks.append(None)).status == "passed"
    assert len(ticks) == 50_000 // STEPS_PER_TICK


def test_only_the_output_of_the_deciding_call_is_shown(capsys):
    verdict = check(file_with(majority="print('size', size)\nreturn size // 2"), "majority")
    assert verdict.call.output == "size 5\n"
    assert capsys.readouterr().out == ""


@pytest.mark.slow
def test_global_state_and_the_random_module_give_the_same_verdict_every_time():
    body = "import random\ncalls.append(size)\nreturn size // 2 + (len(calls) < 20 or random.random() < 0.5)"
    source = file_with(majority=body) + "calls = []"
    assert check(source, "majority") == check(source, "majority")
