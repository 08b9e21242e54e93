"""Every error has a documented code, which survives the wire and a retry."""

import re
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest

import oarlock
from oarlock.batteries import Full
from oarlock.errors import with_code
from oarlock.library.methods import Methods
from oarlock.library.remote.failures import Failure
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.sessions import FAILED, Outcome
from oarlock.machine.execution.failures import failure_of
from oarlock.server.processes import HOST, PortReservation
from tests.library.remote.exception_samples import Archive, error_classes
from tests.polling import PATIENCE

ROOT = Path(__file__).parents[1]
SOURCE = ROOT / "src/oarlock"


def sent(error: Exception) -> Exception:
    """Return what a client makes of an error."""
    failure = msgspec.msgpack.decode(msgspec.msgpack.encode(Failure.of(error)), type=Failure)
    return failure.exception()


class Overflowing(Full):
    pass


@pytest.mark.parametrize(
    ("raised", "code"),
    [
        (Full("no room"), "full"),
        (Full(), "full"),
        (KeyError("Full: "), "command_failed"),
        (Overflowing("no room"), "command_failed"),
        (oarlock.Busy("later"), "command_failed"),
    ],
)
def test_a_retried_command_fails_with_the_code_of_its_first_attempt(raised: Exception, code: str) -> None:
    first = failure_of(raised)
    cached = Outcome.of_error(FAILED, first)
    assert cached.data.decode() == f"{type(raised).__name__}: {raised}"  # This is replicated state.
    for error in (first, cached.error()):
        assert error.code == sent(error).code == code


def test_the_code_does_not_depend_on_the_text() -> None:
    text = "this client may not administer the cluster"
    assert sent(oarlock.UsageError(text)).code == "usage_error"
    assert sent(with_code(oarlock.UsageError("reworded"), "not_admin")).code == "not_admin"
    assert sent(oarlock.ResultTooLarge("applied")).code == "result_too_large"


def test_a_wrong_argument_keeps_its_code_on_the_wire() -> None:
    with pytest.raises(oarlock.UsageError) as raised:
        Methods(MachineAdapter(Archive())).call_from_json("export", [b"[]"], {})
    assert raised.value.code == sent(raised.value).code == "argument_mismatch"


def documented_codes() -> list[tuple[str, str]]:
    page = (ROOT / "docs/reference/errors.md").read_text().partition("## Codes")[2].partition("\n## ")[0]
    return re.findall(r"^\| `([a-z_]+)` \| `(\w+)` \|", page, re.MULTILINE)


@pytest.mark.slow
def test_the_reference_lists_every_code() -> None:
    of_classes = {(each._code, each.__name__) for each in error_classes() if "_code" in vars(each)}
    assert len(dict(of_classes)) == len(of_classes), "two classes have the same code"
    assert {name for _, name in of_classes} >= {
        name
        for name, each in vars(oarlock.errors).items()
        if isinstance(each, type) and issubclass(each, oarlock.OarlockError) and name == each.__name__
    }
    assert of_classes <= set(documented_codes())

    source = "".join(path.read_text() for path in SOURCE.rglob("*.py"))
    assigned = {*re.findall(r'with_code\(.*, "(\w+)"\)', source), *dict(of_classes)}
    assert assigned == dict(documented_codes()).keys()
    assert set(re.findall(r'error\.code [!=]= "(\w+)"', source)) <= assigned


class Counter(oarlock.StateMachine):
    count: int = 0

    @oarlock.command
    def add(self) -> None:
        self.count += 1


@pytest.mark.slow
async def test_a_class_that_cannot_restore_its_snapshot_is_told_why(tmp_path: Path) -> None:
    class Unannotated(oarlock.StateMachine):
        @oarlock.command
        def add(self) -> None:
            pass

    with closing(PortReservation()) as ports:
        settings = {"name": "a", "initial_cluster": f"a=http://{HOST}:{ports.take()}", "data_dir": tmp_path}
        async with oarlock.Replica(Counter(), request_timeout=PATIENCE, **settings) as replica:
            await replica.submit(Counter.add)
            await replica.snapshot()
        with pytest.raises(oarlock.IncompatibleCode, match="`restore`, because it annotates no attribute"):
            await oarlock.Replica(Unannotated(), **settings).start()


def test_the_code_of_a_programs_own_subclass_is_left_alone() -> None:
    @dataclass
    class Declined(oarlock.Reject):
        code: int
        detail: str

    class Http:
        code = 404

    class NotFound(oarlock.UsageError, Http):
        pass

    assert (Declined(402, "no funds").code, NotFound().code) == (402, 404)
