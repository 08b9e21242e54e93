"""`make demo` kills the members of examples/box_office.py, and would notice a lost ticket."""

import os
import re
import runpy
import subprocess
import sys

import pytest

from tests.test_docs import ROOT

DEMO = ROOT / "scripts/demo.py"


@pytest.mark.processes
def test_the_demo_keeps_every_ticket_through_both_kills() -> None:
    command = [sys.executable, str(DEMO), "--seconds", "0.1"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    story = r"Killing the leader, (\w).* (\w), (\w) are selling.*Killing all three.*have all [\d,]+ tickets"
    killed, *others = re.search(story, done.stdout.replace("a, b, c", "all"), re.DOTALL).groups()
    assert {killed, *others} == {"a", "b", "c"}
    assert os.path.join("examples", "box_office.py") in done.stdout


@pytest.mark.parametrize(
    ("buyers", "problem"),
    [
        (["ann"], "lost the ticket 2 of bob"),
        (["bob", "ann"], "lost the ticket 1 of ann"),
        (["ann", "bob", "ann"], "applied a sale twice"),
    ],
)
def test_the_demo_fails_if_one_member_has_a_wrong_state(buyers: list[str], problem: str) -> None:
    demo = runpy.run_path(str(DEMO))
    tickets, right = {"ann": 1, "bob": 2}, ["ann", "bob", "never acknowledged"]
    demo["verify"](tickets, {"a": right})
    with pytest.raises(demo["DemoFailed"], match=f"member b has {problem}"):
        demo["verify"](tickets, {"a": right, "b": buyers})
