"""Commands are checked before anything happens, and a refusal says what is wrong."""

import pytest

from oarlock.errors import UsageError
from oarlock.lab.advance import advance
from oarlock.lab.commands import COMMANDS_MAX, FORMS, parse, parse_all


def test_each_command_is_understood() -> None:
    examples = """
        cluster 5 leases short_logs; without no_pre_vote; put x 1; put x 1 3; read x; read x 2 local
        crash 1; power_cut 1; restart 1; cut 1; cut 1 2; split 1 2 3 | 4 5; slow 1 2; slow 1 2 0.5
        heal; heal 1; heal 1 2; drop 412; slow_disk 2; slow_disk 2 1.5; fast_disk 2; time_out 3
        transfer 2; add 4; learn 4 5; remove 2; replace 4 5 6 | 1 2 3; snapshot 1; snapshot 1 0.1
    """
    texts = [text.strip() for line in examples.strip().splitlines() for text in line.split(";")]
    assert {parse(text).verb for text in texts} == {*FORMS}
    assert [parse(text).text for text in texts] == texts


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "there is no command ''"),
        ("explode 1", "there is no command 'explode'; there are: cluster, "),
        ("cluster 10", "'10' is not a number from 1 to 9"),
        ("cluster 3 fast", "there is no option 'fast'"),
        ("crash", "wrong number or type of arguments"),
        ("crash 1 2", "The form is: crash MEMBER"),
        ("crash ²", "'²' is not a number"),
        ("cut 2 2", "a member is listed twice"),
        ("put <b> 1", "'<b>' is not a name"),
        ("put x 1234567890123", "up to 12 letters"),
        ("slow 1 2 nan", "'nan' is not a number of seconds"),
        ("slow 1 2 1e9", "seconds from 0.001 to 60"),
        ("slow_disk 1 0", "'0' is not a number of seconds"),
        ("drop -1", "wrong number or type of arguments"),
        ("split 1 2", "groups of members"),
        ("replace 1 | 2 | 3", "groups of members"),
        ("put x " + " " * 300, "at most 200 characters"),
    ],
)
def test_what_is_no_command_is_refused_with_the_reason(text: str, problem: str) -> None:
    with pytest.raises(UsageError) as refused:
        parse(text)
    assert problem in str(refused.value)


@pytest.mark.parametrize(
    ("commands", "problem"),
    [
        ([], "the first command starts the members"),
        ([[1, "cluster 3"]], "at time 0"),
        ([[0, "crash 1"]], "the first command starts the members"),
        ([[0, "cluster 3"], [1, "cluster 3"]], "one 'cluster' command"),
        ([[0, "cluster 3"], [1, "without no_pre_vote"]], "for the whole run"),
        ([[0, "cluster 3"]] * (COMMANDS_MAX + 1), "at most 500 commands"),
        ([[0, "cluster 3"], ["1", "heal"]], "a command's time"),
        ([[0, "cluster 3"], [float("nan"), "heal"]], "a command's time"),
        ([[0, "cluster 3"], [-1, "heal"]], "a command's time"),
        ([[0, "cluster 3"], "heal"], "a pair of a time and a text"),
        ([[0, "cluster 3"], [1, 7]], "a command is a text"),
        ([[0, "cluster 3"], *([1, f"put k{n} 1"] for n in range(17))], "at most 16 keys"),
        ("cluster 3", "a list of at most"),
    ],
)
def test_what_is_no_run_is_refused_with_the_reason(commands: object, problem: str) -> None:
    with pytest.raises(UsageError) as refused:
        parse_all(commands)  # type: ignore[arg-type]
    assert problem in str(refused.value)


@pytest.mark.parametrize(
    ("until", "seed"), [(-1, 1), (3601, 1), (float("nan"), 1), ("9", 1), (1, -1), (1, 1.5)]
)
def test_a_run_is_bounded(until: float, seed: int) -> None:
    with pytest.raises(UsageError):
        advance([[0, "cluster 3"]], until, seed)
