"""`submit` and `query` have the types of the methods, so that type checkers find wrong arguments."""

import ast
import builtins
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from mypy import api

from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.types

OTHERS = re.compile(r"pysyncobj|import etcd3|kazoo|celery_once|\((storm|oarlock_member)\)")
"""Programs for other libraries, and tests without annotations."""

# `# E:` marks lines in which both type checkers find a mistake, and `# M:` those in which only mypy does: for
# pyright, `Dict.set` accepts any values.
USE = """
import oarlock
from oarlock import sync
from oarlock.batteries import Dict, Parts, Queue
from oarlock.client import Client, Leadership
from oarlock.machine import Machine

class Counter(oarlock.StateMachine):
    def __init__(self) -> None:
        self.value = 0

    @oarlock.command
    def add(self, amount: int, note: str = "") -> int:
        self.value += amount
        return self.value

    @oarlock.query
    def read(self) -> int:
        return self.value

class Other(oarlock.StateMachine):
    @oarlock.command
    def act(self) -> None: ...

async def use(replica: oarlock.Replica[Counter]) -> None:
    total: int = await replica.submit(Counter.add, 5)
    value: int = await replica.query(Counter.read)
    stale: int = replica.peek(Counter.read)
    await replica.submit(Counter.add, 5, note="x")
    await replica.submit(Counter.add, amount=5)
    await replica.within(0.5).submit(Counter.add, 5)
    value = await replica.stale(0.5).query(Counter.read)
    async with await replica.session() as session:
        total = await session.submit(Counter.add, 5, note="x")
        await session.submit(Counter.add, "5")  # E: arg-type
        await session.submit(Other.act)  # E: arg-type
    replica.machine.value

    await replica.submit(Counter.add, "5")  # E: arg-type
    await replica.submit(Counter.add)  # E: call-arg
    await replica.submit(Counter.add, 5, 6, 7)  # E: call-arg|arg-type
    await replica.submit(Counter.add, 5, remark="x")  # E: call-arg
    await replica.submit(Other.act)  # E: arg-type
    await replica.submit(b"bytes")  # E: arg-type
    text: str = await replica.submit(Counter.add, 5)  # E: arg-type
    text = await replica.query(Counter.read)  # E: arg-type
    text = replica.peek(Counter.read)  # E: assignment
    await replica.query(Counter.read, 1)  # E: call-arg|arg-type
    await replica.within(0.5).submit(Counter.add, "5")  # E: arg-type

async def store(replica: oarlock.Replica[Machine], blocking: sync.Replica[Machine]) -> None:
    await replica.submit(b"bytes")
    await (await replica.session()).submit(b"bytes")
    blocking.session().submit(b"bytes")

async def assemble() -> None:
    peers = {"a": "http://h:1"}
    async with oarlock.Replica(Counter(), name="a", data_dir="d", initial_cluster=peers) as replica:
        total: int = await replica.submit(Counter.add, 5)
        await replica.submit(Other.act)  # E: arg-type
    oarlock.Replica(object(), name="a", data_dir="d", initial_cluster=peers)  # E: arg-type
    oarlock.Replica(Counter(), name="a", initial_cluster=peers)  # E: call-arg

class Shop(Parts):
    def __init__(self) -> None:
        self.stock = Dict[str, int]()
        self.orders = Queue[str]()

async def trade(shop: Shop, replica: oarlock.Replica[Shop], alone: oarlock.Replica[Dict[str, int]]) -> None:
    number: int | None = await alone.query(Dict.get, "oar")
    await alone.submit(Dict.set, "oar", "5")  # M: arg-type
    await alone.submit(Dict[str, int].set, "oar", "5")  # E: arg-type
    text: str = await alone.query(Dict[str, int].size)  # E: arg-type
    await replica.part(shop.stock).submit(Dict.set, "oar", 5)
    await replica.part(shop.stock).submit(Queue.put, "oar")  # E: arg-type
    if task := await replica.part(shop.orders).submit(Queue.get):
        item: str = task.item
        wrong: int = task.item  # M: assignment
    async with await replica.session() as session:
        await session.part(shop.orders).submit(Queue.put, "oar")
        await session.part(shop.orders).submit(Queue.put, 5)  # M: arg-type

async def mix_up(replica: oarlock.Replica[Counter], blocking: sync.Replica[Counter]) -> None:
    await blocking.submit(Counter.add, 5)  # E: misc
    total: int = replica.submit(Counter.add, 5)  # E: assignment
    total = await replica.submit(Counter.add(5))  # E: arg-type|call-arg
    await replica.submit(Counter().add, "5")  # E: arg-type|call-arg

def call(client: sync.Client) -> None:
    keys: list[bytes] = [pair.key for pair in client.get("k", prefix=True).kvs]
    revision: int = client.put("k", "v", timeout=1).header.revision
    text: str = client.get("k")  # E: assignment
    client.get("k", prefix="yes")  # E: arg-type
    client.put("k")  # E: call-arg
    with client.lock("l", ttl=10) as lock:
        token: int = lock.token
    for event in client.watch("k"):
        text = event.kv  # E: assignment

async def lead(replica: oarlock.Replica[Counter], client: Client) -> int:
    async def work(leading: oarlock.ReplicaLeadership) -> int:
        return leading.token

    async def elected(leadership: Leadership) -> int:
        return leadership.token

    total: int = await replica.leadership().run(work)
    total = await client.election("e").run(elected, value="me")
    text: str = await replica.leadership().run(work)  # E: arg-type|assignment
    await replica.leadership().run(elected)  # E: arg-type
    async for change in replica.changes():
        names: frozenset[str] = change.commands
    async with replica.leadership() as leading:
        return leading.token

def lead_in_a_thread(replica: sync.Replica[Counter], client: sync.Client) -> int:
    total: int = replica.leadership().run(lambda leading: leading.token)
    total = client.election("e").run(lambda leadership: leadership.token, value="me")
    text: str = client.election("e").run(lambda leadership: leadership.token)  # E: assignment
    for change in replica.changes():
        names: frozenset[str] = change.commands
    with replica.leadership() as leading:
        return leading.token

async def call_remotely(shop: Shop) -> None:
    async with oarlock.connect(Counter, "http://h:1") as client:
        total: int = await client.within(1).submit(Counter.add, 5)
        await client.submit(Counter.add, "5")  # E: arg-type
        await client.submit(Counter.add)  # E: call-arg
        await client.submit(Other.act)  # E: arg-type
        text: str = await client.stale(1).query(Counter.read)  # E: arg-type
        client.watch(Counter.read, 1)  # E: call-arg
        async for value in client.watch(Counter.read):
            text = value  # E: assignment
        async with client.semaphore("a", 2) as held:
            text = held.token  # E: assignment
        client.lock("a", ttl="long")  # E: arg-type
        client.take()  # E: misc
    async with (await oarlock.connect(shop, "http://h:1")).part(shop.orders).take() as job:
        total = job.item  # E: assignment
    await oarlock.connect(Dict[str, int], "http://h:1").submit(Dict[str, int].set, "a", "5")  # E: arg-type

def call_remotely_in_a_thread() -> None:
    with sync.connect(Shop, "http://h:1") as client:
        client.part(client.machine.stock).submit(Dict[str, int].set, "oar", "5")  # E: arg-type
        with client.part(client.machine.orders).take() as job:
            number: int = job.item  # E: assignment
        text: str = client.lock("a").run(lambda held: held.token)  # E: assignment|arg-type|return-value
    sync.connect(Counter, "http://h:1").submit(Counter.add, "5")  # E: arg-type

async def use_jobs(cluster: oarlock.Cluster) -> None:
    mail, news = cluster.queue("mail", int), cluster.channel("news", int)
    job_id: int = await mail.put(5, key="a")
    await mail.put_many(["5"])  # E: list-item
    async for listed in mail.jobs("dead"):
        text: str = listed.item  # E: assignment
    mail.jobs("done")  # E: arg-type
    await news.broadcast("5")  # E: arg-type
    consumer = await cluster.consumer(mail, news)
    for delivery in await consumer.take():
        text = delivery.item  # E: assignment
        is_done: bool = await consumer.ack(delivery)
    await cluster.consumer(cluster.dict("flags", int))  # E: arg-type

def use_jobs_in_a_thread(cluster: sync.Cluster) -> None:
    mail = cluster.queue("mail", int)
    ids: list[int] = mail.put_many([5])
    text: str = next(mail.jobs("dead")).item  # E: assignment
    with cluster.consumer(mail) as consumer:
        text = consumer.take()[0].item  # E: assignment
        is_done: bool = consumer.ack(1)
    cluster.consumer(mail, cluster.channel("news", str)).take()

async def use_named() -> None:
    cluster = oarlock.connect("client.toml")
    flag: bool | None = await cluster.dict("flags", bool).stale(1).get("a")
    await cluster.dict("flags", bool).set("a", "yes")  # E: arg-type
    await cluster.dict("any", int | str).set("a", 1)
    text: str = await cluster.counter("hits").add("a", ttl=60)  # E: assignment
    await cluster.queue("mail", list[int]).put(5)  # E: arg-type
    async with cluster.queue("mail", int).take() as job:
        text = job.item  # E: assignment
    text = await anext(cluster.dict("flags", bool).watch("a"))  # E: assignment|arg-type
    flags = cluster.dict("flags", bool)
    many: dict[str, bool] = await flags.get_many(["a"])
    text = await flags.add("a", True, ttl=60)  # E: assignment
    async for key, flag in flags.scan():
        text = flag  # E: assignment
    async with cluster.transaction() as tx, cluster.lock("door") as lock:
        tx.require(lock)
        tx.require("door")  # E: arg-type
        read, count = tx.on(flags).get("a"), tx.on(cluster.counter("hits")).add("a")
        tx.on(flags).require("a", "yes")  # E: arg-type
        tx.on(cluster.queue("mail", int)).put("5")  # E: arg-type
    flag = read.result
    text = count.result  # E: assignment

def use_named_in_a_thread() -> None:
    cluster = sync.connect()
    flag: bool | None = cluster.dict("flags", bool).stale(1).get("a")
    text: str | None = cluster.dict("flags", bool).get("a")  # E: assignment
    cluster.dict("flags", bool).set("a", "yes")  # E: arg-type
    cluster.queue("mail", int).put("5")  # E: arg-type
    flags = cluster.dict("flags", bool)
    seconds: float | None = flags.ttl("a")
    pairs: list[tuple[str, bool]] = list(flags.scan())
    numbers: list[int] = list(cluster.set("seen").scan())  # E: arg-type|assignment
    with cluster.transaction() as tx, cluster.queue("mail", int).take() as held:
        tx.acknowledge(held)
        read = tx.on(flags).pop("a")
        tx.on(flags).set("a", "yes")  # E: arg-type
    flag = read.result
    text = read.result  # E: assignment
    with cluster.queue("mail", int).take() as job:
        text = job.item  # E: assignment
    client = sync.connect(Shop)
    number: int | None = client.query(client.machine.stock.get, "oar")
    client.submit(client.machine.stock.set, "oar", 5, ttl=1)
    client.submit(client.machine.stock.set, "oar", "5")  # E: arg-type

def replicate(shop: Shop) -> None:
    with sync.Replica(shop, name="a", data_dir="d", initial_cluster="a=http://h:1") as replica:
        number: int | None = replica.part(shop.stock).query(Dict.get, "oar")
        replica.part(shop.stock).submit(Dict.set, "oar", "5")  # M: arg-type
        added: int = replica.add_member("b", "http://h:2", learner=True)
        replica.add_member("b")  # E: call-arg
        with replica.session() as session:
            session.part(shop.orders).submit(Queue.put, 5)  # M: arg-type
    sync.Replica(object(), name="a", data_dir="d")  # E: arg-type
"""


def whole_programs() -> dict[str, str]:
    """Return the whole programs of the guides by file name: those that define what they use."""
    found = {}
    for page in [ROOT / "README.md", ROOT / "docs/choose.md", *sorted((ROOT / "docs/guide").rglob("*.md"))]:
        if page.name == "flask-sqlalchemy.md":
            continue  # Its models have no annotations, as in most such applications. Another test runs it.
        for number, code in enumerate(blocks(page, "python")):
            try:
                compile(code, page.name, "exec")
            except SyntaxError:
                continue  # it awaits outside a function
            used, known = set(), set(dir(builtins))
            for node in ast.walk(ast.parse(code)):
                match node:
                    case ast.Name(name, ast.Load()):
                        used.add(name)
                    case ast.Name(name) | ast.arg(name) | ast.ExceptHandler(name=name):
                        known.add(name)
                    case ast.alias(name, alias):
                        known.add(alias or name.partition(".")[0])
                    case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                        known.add(name)
            if used <= known and not OTHERS.search(code):
                named = re.match(r"# ([\w/]+\.py)\n", code)  # other programs import it
                found[named[1] if named else f"{page.stem.replace('-', '_').lower()}_{number}.py"] = code
    return found


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with `USE` and the programs of the guides."""
    directory = tmp_path_factory.mktemp("typing")
    for name, code in {"use.py": USE, **whole_programs()}.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(code)
    return directory


def mistakes(mark: str = "# [EM]: ") -> dict[tuple[str, int], set[str]]:
    """Return the lines of `USE` that are wrong, and mypy's names for the mistakes."""
    return {
        ("use.py", number): set(line[found.end() :].split("|"))
        for number, line in enumerate(USE.splitlines(), start=1)
        if (found := re.search(mark, line))
    }


def test_mypy_accepts_the_guides_and_finds_wrong_calls(programs: Path) -> None:
    configuration = programs / "mypy.ini"
    for package in ("store", "store/management", "store/management/commands"):
        (programs / package / "__init__.py").touch()
    # Check with the source, not the installed package, and report only errors in these files.
    configuration.write_text(
        f"[mypy]\nstrict = true\nmypy_path = {ROOT / 'src'}\n[mypy-oarlock.*]\nfollow_imports = silent\n"
        "[mypy-django.*]\nignore_missing_imports = true\n"  # it has no annotations
        "[mypy-beat,store.*]\ndisallow_subclassing_any = false\ndisallow_untyped_decorators = false\n"
    )
    # The cache outlives the run, so mypy analyzes only the modules that have changed since.
    options = ["--config-file", str(configuration), "--cache-dir", str(ROOT / ".mypy_cache/guides")]
    # Without the web servers, whose libraries take mypy long.
    files = [str(path) for path in programs.rglob("*.py") if not path.name.startswith("web_")]
    limit = sys.getrecursionlimit()
    report, complaints, _ = api.run([*files, *options, "--no-error-summary"])
    sys.setrecursionlimit(limit)  # mypy raises it, and later tests in this process depend on it
    assert complaints == ""
    found: dict[tuple[str, int], set[str]] = {}
    for line in report.splitlines():
        if match := re.match(r".*?(\w+\.py):(\d+): error: .* \[([a-z-]+)\]$", line):
            found.setdefault((match[1], int(match[2])), set()).add(match[3])
        else:
            assert ": note: " in line, line
    expected = mistakes()
    assert found.keys() == expected.keys(), report
    for place, codes in found.items():
        assert codes <= expected[place] | {"call-overload"}, report


def test_pyright_accepts_the_guides_and_finds_wrong_calls(programs: Path) -> None:
    settings = {
        "include": ["*.py", "store"],
        "extraPaths": [str(ROOT / "src")],
        "typeCheckingMode": "standard",
        # Django's `task` has no annotations, so pyright takes a task for a plain function.
        "executionEnvironments": [
            {"root": "store", "extraPaths": [".", str(ROOT / "src")], "reportFunctionMemberAccess": "none"}
        ],
    }
    (programs / "pyrightconfig.json").write_text(json.dumps(settings))
    command = [sys.executable, "-m", "basedpyright", "--outputjson", "--pythonpath", sys.executable]
    done = subprocess.run(command, cwd=programs, capture_output=True, text=True, timeout=200)
    report = json.loads(done.stdout)["generalDiagnostics"]
    found = {
        (Path(each["file"]).name, each["range"]["start"]["line"] + 1)
        for each in report
        if each["severity"] == "error"
    }
    assert found == mistakes("# E: ").keys(), report
