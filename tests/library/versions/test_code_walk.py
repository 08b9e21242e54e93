"""Following all commands at once finds what following each by itself does, and looks at everything once."""

import os
import subprocess
import sys
from collections import Counter
from random import Random

import pytest

from oarlock.library.versions import code_identity
from oarlock.library.versions.code_walk import (
    Definition,
    Finding,
    Names,
    Only,
    Scope,
    Value,
    roots_in,
    set_of,
    walk,
)
from tests.library.versions.test_code_identity import code_of
from tests.older_release import RELEASE_0_11, environment_of
from tests.polling import PATIENCE

ROOTS = 70


def random_program(random: Random) -> tuple[list[Only], dict[int, list]]:
    """Return the links of the roots, and those of each definition, which is a small number."""
    numbers, names = range(40), [f"name{each}" for each in range(30)]
    scopes = [Scope({name: random.choice(numbers) for name in random.sample(names, 4)}) for _ in range(12)]

    def links() -> list:
        value = Value("", random.choice(numbers))
        choices = [Names(random.sample(names, 1)), random.choice(scopes), value]
        choices.append(Only(random.getrandbits(ROOTS), [random.choice(choices)]))
        return random.choices(choices, weights=[3, 2, 1, 1], k=random.randrange(5))

    start = [Only(set_of([root]), links() + links()) for root in range(ROOTS)]
    return start, {each: [Finding(each), *links()] for each in numbers}


def walk_alone(root: int, start: list[Only], follow) -> set:
    left, names, scopes, followed, found = [*start], set(), [], set(), set()
    while left:
        match link := left.pop():
            case Only() if root in roots_in(link.roots):
                left += link.links
            case Names():
                names.update(link.names)
            case Scope():
                scopes.append(link.attributes)
            case Finding():
                found.add(link.value)
            case Value() | Definition() if repr(link) not in followed:
                followed.add(repr(link))
                left += follow(link)
        if not left:
            values = [Value(name, scope[name]) for scope in scopes for name in names & scope.keys()]
            left = [each for each in values if repr(each) not in followed]
    return found


@pytest.mark.parametrize("seed", range(5))
def test_each_root_gets_what_it_reaches_by_itself(seed):
    start, definitions = random_program(Random(seed))
    followed = Counter()

    def follow(found):
        if isinstance(found, Value):
            return [Finding((found.name, found.value)), Definition(found.name, found.value)]
        followed[found.value] += 1
        return definitions[found.value]

    found = walk(start, follow)
    assert set(followed.values()) == {1}
    assert len(set(found.values())) > 10
    for root in range(ROOTS):
        assert {each for each in found if found[each] >> root & 1} == walk_alone(root, start, follow)


def test_code_that_many_commands_share_is_followed_only_once(monkeypatch):
    helpers = "".join(f"def step{each}(): return step{each + 1}()\n" for each in range(30))
    commands = "".join(
        f"    @oarlock.command\n    def enter{each}(self) -> None: step{each}()\n" for each in range(30)
    )
    source = f"import oarlock\n{helpers}def step30(): return 1\nclass Jobs(oarlock.StateMachine):\n{commands}"
    followed, follow = Counter(), code_identity._Reach._follow

    def count_following(reach, value):
        followed[value.__name__] += 1
        return follow(reach, value)

    monkeypatch.setattr(code_identity._Reach, "_follow", count_following)
    code = code_of(source)
    assert followed["step30"] == 1
    edited = code_of(source.replace("return step3()", "return -step3()"))
    assert edited.edited(code) == ["enter0", "enter1", "enter2"]


LIBRARY = """
import functools
__version__ = "1.2"
RATES = {"oar": 3}

class Tariff:
    floor = 1
    def __init__(self, factor=2): self.factor = factor
    def price(self, name): return max([RATES[each] * self.factor for each in [name]] + [self.floor])
    @property
    def tax(self): return rounded(0.2)

@functools.cache
def rounded(value, *, digits=2): return round(value, digits) if value in {0.1, 0.2} else value
"""
PROGRAM = """
import dataclasses, oarlock, tariffs
from oarlock.machine.adapter import MachineAdapter
from oarlock.library.builds.identity import identify_build
from oarlock.library.versions import code_identity

@dataclasses.dataclass
class Line:
    count: int = 1
    notes: list[str] = dataclasses.field(default_factory=lambda: ["new"])
    def __post_init__(self): self.count = tariffs.rounded(self.count)

class Till(oarlock.StateMachine, version=2):
    total: int = 0
    @oarlock.command
    def sell(self, name: str) -> None: self.total += tariffs.Tariff().price(name) * Line().count
    @oarlock.command
    def tax(self) -> None: self.total += tariffs.Tariff().tax
    @oarlock.command
    def reset(self) -> None: self.total = oarlock.machine_version()
    @oarlock.upgrade(to=2)
    def double(self) -> None: self.total *= tariffs.Tariff().factor

class Books(oarlock.SqliteMachine):
    @oarlock.command
    def price(self, name: str, factor: int) -> list[int]:
        return [tariffs.Tariff(factor).price(name) for _ in name]
    @oarlock.command
    def version(self) -> int: return tariffs.rounded(oarlock.machine_version())

for machine in Till(), Books():
    adapter = MachineAdapter(machine)
    if hasattr(code_identity, "survey_code"):
        found = code_identity.survey_code(adapter)
        code, bodies = found.code, found.bodies
    else:
        code = found = code_identity.identify(adapter)
        bodies = code_identity.command_bodies(adapter) if adapter.executor else {}
    for sums in code.commands, code.logic, bodies:
        print({name: each for name, each in sums.items() if name in vars(type(machine))})
    print(identify_build("one", adapter, found)[:2])
"""


@pytest.mark.peers
def test_the_checksums_are_those_of_the_previous_release_also_with_a_library_in_a_folder(
    tmp_path, tmp_path_factory
):
    (tmp_path / "tariffs.py").write_text(LIBRARY)
    (record := tmp_path / "tariffs-1.2.dist-info").mkdir()
    (record / "RECORD").write_text("tariffs.py,,\n")
    (tmp_path / "till.py").write_text(PROGRAM)

    def checksums(environment: dict[str, str]) -> list[str]:
        command, environment = [sys.executable, tmp_path / "till.py"], os.environ | environment
        return subprocess.check_output(command, env=environment, text=True, timeout=PATIENCE).splitlines()

    today = checksums({})
    assert "'sell'" in today[0]
    assert "'price'" in today[-2]
    assert today == checksums(environment_of(RELEASE_0_11, tmp_path_factory))
