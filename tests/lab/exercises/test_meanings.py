"""Each command of a counterexample comes with a sentence."""

import pytest

from oarlock.lab.commands import parse
from oarlock.lab.exercises import scenarios
from oarlock.lab.exercises.check import SUSPICIOUS_RUNS
from oarlock.lab.exercises.meanings import meaning


@pytest.mark.slow
def test_every_command_of_every_scenario_has_a_sentence_that_names_its_members():
    for name, aimed in scenarios.AIMED.items():
        random = [scenarios.random_scenario(name, number) for number in range(SUSPICIOUS_RUNS)]
        for text in {text for scenario in (*aimed, *random) for _, text in scenario.commands}:
            command = parse(text)
            sentence = meaning(command)
            assert sentence.endswith("."), text
            if command.verb != "cluster":
                named = (*command.members, *(member for group in command.groups for member in group))
                assert all(f"n{member}" in sentence for member in named), text


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("cluster 5 single_entries", "5 members start a new cluster. A request carries at most one entry."),
        ("slow 1 2 0.6", "Messages between n1 and n2 now take 0.6 s longer."),
        ("put x 1", "A client asks the leader to set x to 1."),
        ("put x 1 2", "A client asks n2 to set x to 1."),
        ("split 1 2 | 3 4 5", "The network splits into groups: n1 and n2; n3, n4 and n5."),
    ],
)
def test_a_sentence_says_what_the_numbers_mean(text, sentence):
    assert meaning(parse(text)) == sentence
