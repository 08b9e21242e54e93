"""No analysis of a class keeps its snapshot from loading, and each objection says what settles it."""

import importlib.util
import os
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import ModuleType

import msgspec
import pytest

import oarlock
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.remote.failures import known_to
from oarlock.machine import CaptureFailed
from oarlock.machine.analysis import contents, reach
from oarlock.server.processes import HOST, PortReservation
from tests.machine.snapshots.test_caches import call, member

PROGRAM = """
import oarlock
{top}

class Shop(oarlock.StateMachine, {caches}):
    sold: list[str]
    limit: int
    {body}

    def __init__(self):
        self.sold, self.limit = [], 9
        self.record = self.sold.append
        {init}

    @oarlock.command
    def sell(self, item: str) -> None:
        self.record(item)
        {command}

    @oarlock.query
    def read(self) -> list[str]:
        return self.sold[: self.limit]
"""
BLANK = {"top": "", "caches": 'caches=["record"]', "body": "", "init": "", "command": ""}


@pytest.fixture
def deploy(monkeypatch):
    """Start a version of the program, with all analyses of a member."""

    def start(**changes):
        monkeypatch.setitem(sys.modules, "shop", module := ModuleType("shop"))
        module.__file__ = "shop.py"
        exec(compile(PROGRAM.format(**BLANK | changes), "shop.py", "exec", dont_inherit=True), vars(module))
        known_to([shop := module.Shop()])
        return CheckedMachine(member(shop), None)

    return start


def snapshot_of(checked):
    with closing(checked.capture()) as capture:
        return list(capture.chunks())


def objection(checked):
    """Return why a member writes no snapshot or an incomplete one, or ""."""
    try:
        if not checked.adapter.backend.no_snapshots:
            snapshot_of(checked)
    except CaptureFailed as error:
        return str(error)
    return checked.adapter.backend.no_snapshots or "".join(checked.omissions)


def after_deployment(deploy, **changes):
    """Load a snapshot of the plain program into a changed one, which has to go on from there."""
    old = deploy()
    call(old.adapter, "sell", "oar")
    chunks, new = snapshot_of(old), deploy(**changes)
    for _ in range(2):  # The second time, the snapshot replaces a state that is in use.
        new.install(new.prepare(chunks), new.applied_index + 1)
        assert call(new.adapter, "sell", "sail") is None
        assert new.adapter.backend.read(new.adapter.machine.read) == ["oar", "sail"]
    return new


def caches_in(message):
    [declaration] = re.findall(r"declare (caches=\[.*?\]) in the class statement of Shop", message)
    return declaration


def test_a_command_can_call_a_cython_function(deploy):
    new = after_deployment(deploy, top="from lxml.etree import fromstring", command="fromstring('<a/>').tag")
    assert not objection(new)
    assert not new.findings()


FAILING = "def fail(*arguments): raise RuntimeError('not configured')\n"
ODD_OBJECTS = {
    "Cython function": "from lxml.etree import fromstring as odd",
    "Cython object": "import lxml.etree; odd = lxml.etree.XPath('a')",
    "Django's proxy": "from django.utils.functional import SimpleLazyObject; odd = SimpleLazyObject(fail)",
    "Werkzeug's proxy": "from werkzeug.local import LocalProxy; odd = LocalProxy(fail)",
    "Celery's proxy": "from celery.local import Proxy; odd = Proxy(fail)",
    "dead weak proxy": "import weakref; odd = weakref.proxy(set())",
    "own proxy": "class Odd: __getattribute__ = __call__ = fail\nodd = Odd()",
    "lazy module": "class Odd(type(oarlock)): __getattribute__ = fail\nodd = Odd('odd')",
    "lazy class": "class Lazy(type): __getattr__ = fail\nclass odd(metaclass=Lazy): pass",
}
UNCOPYABLE = {
    "dictionary with attributes": "class Odd(dict): __getattr__ = dict.__getitem__\nodd = Odd()",
    "lazy list": "class Odd(list): __iter__ = fail\nodd = Odd()",
}
HOSTILE = "class Lazy(type): __getattr__ = fail\nclass Odd(metaclass=Lazy): pass\nodd = Odd()"
PLACES = {
    "unused global": {},
    "global": {"command": "item or odd.use()"},
    "class attribute": {
        "init": "Shop.held = odd",
        "command": "item or self.held.use()",
    },
    "attribute": {"init": "self.held = odd", "command": "item or self.held.use()"},
    "item": {"init": "self.held = {'a': [odd]}", "command": "item or self.held.clear()"},
}
OWN_METHODS = """
    def snapshot(self) -> dict: return {"sold": self.sold}
    def restore(self, state: dict): self.sold = state["sold"]
"""


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("odd", ODD_OBJECTS)
def test_an_odd_object_needs_at_most_the_declaration_in_the_message(deploy, odd, place):
    changes = {"top": FAILING + ODD_OBJECTS[odd], **PLACES[place]}
    if message := objection(after_deployment(deploy, **changes)):
        assert not objection(after_deployment(deploy, **changes, caches=caches_in(message)))


@pytest.mark.parametrize("odd", [*ODD_OBJECTS.values(), HOSTILE], ids=[*ODD_OBJECTS, "hostile"])
def test_a_class_with_its_own_methods_loads_beside_an_odd_object(deploy, odd):
    after_deployment(deploy, top=FAILING + odd, body=OWN_METHODS, **PLACES["attribute"])


@pytest.mark.parametrize("caches", ['caches=["record"]', 'caches=["record", "held"]'])
@pytest.mark.parametrize("place", ["global", "attribute", "item"])
def test_an_object_whose_class_cannot_be_examined_is_reported(deploy, place, caches):
    new = after_deployment(deploy, top=FAILING + HOSTILE, caches=caches, **PLACES[place])
    assert re.search(r"not be checked \(RuntimeError: not configured\)|attribute held", objection(new))


@pytest.mark.parametrize("place", PLACES)
def test_a_lazy_object_stays_asleep(deploy, place):
    top = "from django.utils.functional import *\nwoken = []\nodd = SimpleLazyObject(lambda: woken.append(1))"
    objection(after_deployment(deploy, top=top, **PLACES[place]))
    shop = sys.modules["shop"]
    was_woken = bool(shop.woken)
    # An attribute is encoded on trial, and the encoder of an old msgspec wakes whatever it is given.
    by_encoder = []
    msgspec.msgpack.encode(shop.SimpleLazyObject(lambda: by_encoder.append(1)), enc_hook=lambda _: None)
    assert not was_woken or (by_encoder and place in ("attribute", "item"))


def test_a_failed_analysis_of_the_bytecode_only_keeps_the_log(deploy, monkeypatch):
    monkeypatch.setattr(reach, "Uses", reach.Uses)
    top = FAILING + "oarlock.machine.analysis.reach.Uses = fail"
    message = objection(after_deployment(deploy, top=top))
    assert "what its commands change could not be checked (RuntimeError: not configured)" in message
    assert not objection(deploy(top=top, body=OWN_METHODS))


def test_a_class_that_cannot_be_copied_loads(deploy):
    assert "`__del__`" in objection(after_deployment(deploy, body="def __del__(self): pass"))


@pytest.mark.parametrize("odd", UNCOPYABLE)
def test_a_cache_that_cannot_be_reset_is_named(deploy, odd):
    changes = {"top": FAILING + UNCOPYABLE[odd], "caches": 'caches=["record", "held"]'}
    after_deployment(deploy, **changes, **PLACES["global"])
    assert "container in the cache held" in objection(after_deployment(deploy, **changes, **PLACES["item"]))


@pytest.mark.parametrize(
    ("body", "held"), [("def __del__(self): pass", "None"), ("", "{'a': [odd]}")], ids=["finalizer", "cache"]
)
def test_plain_caches_are_reset_although_the_class_cannot_be_copied(deploy, body, held):
    new = after_deployment(
        deploy,
        top=UNCOPYABLE["dictionary with attributes"],
        caches='caches=["record", "held", "memo"]',
        body=body,
        init=f"self.held, self.memo = {held}, []",
        command="self.memo.append(item)",
    )
    assert new.adapter.machine.memo == ["sail"]


NO_STATE = {
    "client": {"top": "import ftplib", "init": "self.peer = ftplib.FTP()", "command": "self.peer.close()"},
    "annotated": {
        "top": "import ftplib",
        "body": "peer: object",
        "init": "self.peer = ftplib.FTP()",
        "command": "self.peer.close()",
    },
    "type for checkers": {"top": "import ftplib", "body": "peer: 'FTP'", "init": "self.peer = ftplib.FTP()"},
    "type in a stub": {"top": "import loguru", "body": "log: 'loguru.Logger'"},
    "type that is not storable": {"body": "later: list[int] | set[int]"},
    "value of the class": {"body": "seen = []", "command": "self.seen.append(item)"},
    "assigned by a command": {"command": "self.last = item"},
    "omitted by its own method": {"body": OWN_METHODS, "command": "self.last = item"},
    "global": {"top": "seen = []", "command": "seen.append(item)"},
}


@pytest.mark.slow
@pytest.mark.parametrize("case", NO_STATE)
def test_the_caches_in_a_message_settle_it(deploy, case):
    message = objection(after_deployment(deploy, **NO_STATE[case]))
    assert not objection(after_deployment(deploy, **NO_STATE[case], caches=caches_in(message)))


@pytest.mark.parametrize(
    ("init", "command"),
    [
        ("self.more = 0", "self.more += 1"),
        ("self.more = {}", "self.more[item] = 1"),
        ("self.more = None", "self.more = item"),
        ("", "self.more = item"),
    ],
)
def test_the_annotation_in_a_message_settles_it(deploy, init, command):
    message = objection(after_deployment(deploy, init=init, command=command))
    [annotation] = re.findall(r"add `(.*?)`", message)
    assert not objection(after_deployment(deploy, init=init, command=command, body=annotation))


def test_the_caches_in_a_warning_about_a_query_settle_it(deploy):
    changes = {"top": "def count(shop): shop.reads += 1", "body": "reads: int = 0"}

    def findings(**more):
        new = deploy(**changes, **more)
        new.adapter.backend.read(lambda: sys.modules["shop"].count(new.adapter.machine))
        return new.findings()

    assert not findings(caches=caches_in(*findings()))


def test_the_caches_in_a_warning_about_a_new_initial_value_settle_it(deploy):
    changes = {"body": "fees: list[int]", "command": "repr(self.fees)"}
    chunks = snapshot_of(deploy(**changes, init="self.fees = [1]"))

    def loaded(**more):
        new = deploy(**changes, **more, init="self.fees = [2]")
        new.install(new.prepare(chunks), 1)
        return new

    new = loaded(caches=caches_in(*loaded().findings()))
    assert (new.adapter.machine.fees, new.findings()) == ([2], ())


def test_stored_state_whose_type_only_type_checkers_import_is_refused_with_the_cause(deploy):
    with pytest.raises(oarlock.IncompatibleCode, match=r"attribute sold, .*'Item'.*`if TYPE_CHECKING`"):
        after_deployment(deploy, body="sold: 'list[Item]'")


def test_the_interpreter_says_where_its_libraries_are(monkeypatch, request):
    request.addfinalizer(contents._library_directories.cache_clear)
    contents._library_directories.cache_clear()
    monkeypatch.setattr("site.getsitepackages", lambda: [sys.prefix, "/opt/vendor"])
    assert contents.is_installed("/opt/vendor/metrics.py")
    assert not contents.is_installed("/opt/vendors/shop.py")
    assert not contents.is_installed(f"{sys.prefix}/shop.py")


ON_DEBIAN = """
import sys, loguru, prometheus_client, oarlock.sync
assert "dist-packages" in loguru.__file__ and "dist-packages" in prometheus_client.__file__
log, sales = loguru.logger, prometheus_client.Counter("sales", "Items sold")
"""
SELLING = """
with oarlock.sync.Replica(Shop(), name="a", data_dir="data", initial_cluster=sys.argv[1]) as replica:
    replica.submit(Shop.sell, "oar")
    replica.snapshot()
"""


@pytest.mark.processes
def test_commands_can_log_and_count_with_libraries_in_debians_dist_packages(tmp_path):
    packages = tmp_path / "root/lib/python3/dist-packages"
    packages.mkdir(parents=True)
    for name in ("loguru", "prometheus_client", "oarlock"):
        (packages / name).symlink_to(Path(importlib.util.find_spec(name).origin).parent)
    environment = os.environ | {"PYTHONPATH": str(packages)}
    program = PROGRAM.format(**BLANK | {"top": ON_DEBIAN, "command": "log.info(item); sales.inc()"})
    (tmp_path / "shop.py").write_text(program + SELLING)
    with closing(PortReservation()) as ports:
        command = [sys.executable, "shop.py", f"a=http://{HOST}:{ports.take()}"]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
