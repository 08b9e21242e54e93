"""The layers: which packages may import each other, and which ones are pure.

A package may import those in its row of the table, and whatever these may import in turn. Pure packages use
no clock, randomness, files or sockets of their own.
"""

import ast
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
SOURCE = ROOT / "src" / "oarlock"

ARCHITECTURE = (ROOT / "ARCHITECTURE.md").read_text()
_ROWS = re.findall(r"^\| `([a-z0-9_/]+)` \|[^|]*\| ([^|]*) \| ([^|]*) \|$", ARCHITECTURE, re.MULTILINE)
LAYERS = {"" if name == "oarlock" else name: set(below.split(", ")) - {"nothing"} for name, below, _ in _ROWS}
"""Package → what it may import directly, from the tables in ARCHITECTURE.md."""

VALUE_LAYERS = ("machine/encoding/", "machine/evolution/", "machine/values/")
"""The packages that deal with the application's values."""
_INSIDE_MACHINE = ARCHITECTURE.partition("#### Inside `machine`")[2].partition("\n###")[0]
MACHINE_LAYERS = {
    name: number
    for number, cell in enumerate(re.findall(r"^\| (`[^|]*) \|", _INSIDE_MACHINE, re.MULTILINE), 1)
    for name in re.findall(r"`(\w+)`", cell)
}
"""Module or subpackage of `machine` → its row in the table. The modules without a row count as 0."""

PURE = tuple(name for name, _, pure in _ROWS if pure.startswith("yes"))
IMPURE_FILES = {"rpc/http2/aio.py"} | {
    # These recognize shared objects by `id()`. `details` loads time zones, `warnings` logs, and `contents`
    # and `reach` look at the modules that are loaded.
    f"machine/{name}.py"
    for name in (
        "encoding/copying",
        "encoding/details",
        "encoding/equality",
        "encoding/graph",
        "encoding/warnings",
        "loans",
        "backends/originals",
        "analysis/contents",
        "analysis/reach",
        *(f"snapshots/{each}" for each in ("anchors", "copies", "settings", "stand_ins")),
        "snapshots/census",
        "snapshots/slice_check",
    )
}
PURE_FILES = (
    "rpc/grpc/framing.py",
    "rpc/grpc/metadata.py",
    "rpc/grpc/status.py",
    "library/backup/catalog.py",
    "library/builds/rules.py",
    "library/consistency/checksum_messages.py",
    "library/versions/code_rules.py",
    "library/consistency/replica_rules.py",
    "library/exactly_once.py",
    *(f"library/remote/protocol/{each.name}" for each in SOURCE.glob("library/remote/protocol/*.py")),
    "lab/clients.py",
    "lab/commands.py",
    "lab/engine.py",
    "lab/examples.py",
    *(f"lab/exercises/{name}.py" for name in ("adapter", "answers", "catalogue", "scenarios", "trial")),
    "lab/member.py",
    "node/bootstrap.py",
    "node/discovery.py",
    "node/high_water_marks.py",
    "node/backup_bootstrap.py",
    "node/rules.py",
    "lab/network.py",
    "lab/play.py",
    "lab/safety.py",
    "lab/recorder.py",
    "lab/rules.py",
    "lab/run.py",
    "lab/story.py",
)

_IMPURE = """
asyncio threading _thread multiprocessing concurrent socket select selectors ssl signal subprocess os io
fcntl mmap shutil tempfile glob time datetime secrets uuid sys platform uvloop lmdb logging
"""
IMPURE_MODULES = frozenset(_IMPURE.split())
IMPURE_CALLS = frozenset({"open", "input", "print", "exec", "eval", "compile", "__import__", "id", "hash"})
MAY_CALL_ID = frozenset({"machine/values/conversions.py"})
"""Modules that are pure, except that they recognize by `id()` the objects that a walk has visited."""
NAME_DATETIME = ("machine/declare.py", "machine/timers.py")
"""Modules that are pure, and name the class of a timer's deadline."""
FOR_SQLITE = ("sqlite/", "sqlalchemy/", "flask/", "library/past/repeated_calls.py", "library/shared/readers/")
"""Only these and the simulator may load `sqlite3` when they are imported. Some Pythons lack that module."""
NEVER = frozenset({"pickle", "marshal", "shelve", "dill", "cloudpickle"})
"""Modules that are forbidden everywhere, because they can run code from bytes."""


def modules() -> list[Path]:
    return sorted(path for path in SOURCE.rglob("*.py") if not path.name.endswith("_pb2.py"))


def package_of(path: Path) -> str:
    return layer_of(path.relative_to(SOURCE).with_suffix("").parts)


def layer_of(parts: Sequence[str]) -> str:
    """Return the innermost package with a row in the tables that contains a module."""
    prefixes = ("/".join(parts[:length]) for length in range(len(parts), 0, -1))
    return next((prefix for prefix in prefixes if prefix in LAYERS), "")


@cache
def parsed(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), str(path))


@cache
def nodes(path: Path) -> list[ast.AST]:
    return list(ast.walk(parsed(path)))


@pytest.fixture(scope="module", autouse=True)
def _free_the_trees() -> Iterator[None]:
    """Spare later garbage collections in this worker the traversal of all syntax trees."""
    yield
    parsed.cache_clear()
    nodes.cache_clear()


def run_on_import(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes that are neither inside a function, nor only there for type checkers."""
    for child in ast.iter_child_nodes(node):
        is_for_types = isinstance(child, ast.If) and ast.unparse(child.test) == "TYPE_CHECKING"
        if not (is_for_types or isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.expr)):
            yield child
            yield from run_on_import(child)


def imports(path: Path, *, at_once: bool = False) -> Iterator[tuple[int, str]]:
    """Return the line and the absolute name of each imported module, or only of those loaded with a file."""
    package = ["oarlock", *path.relative_to(SOURCE).parts[:-1]]
    for node in run_on_import(parsed(path)) if at_once else nodes(path):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = package[: len(package) - node.level + 1] if node.level else []
            name = ".".join([*base, *([node.module] if node.module else [])])
            yield from ((node.lineno, f"{name}.{alias.name}") for alias in node.names)


def allowed(package: str) -> set[str]:
    """Return all packages that a package may import, directly or not, including itself and `errors`."""
    seen: set[str] = set()
    todo = [package, "errors"]
    while todo:
        if (name := todo.pop()) not in seen:
            seen.add(name)
            todo.extend(LAYERS[name])
    return seen


def is_pure(path: Path) -> bool:
    name = path.relative_to(SOURCE).as_posix()
    return name in PURE_FILES or (package_of(path) in PURE and name not in IMPURE_FILES)


def label(path: Path) -> str:
    return path.relative_to(SOURCE).as_posix()


def test_every_package_has_a_row_in_the_layer_table() -> None:
    unlisted = [label(path) for path in modules() if not package_of(path)]
    assert unlisted == [
        *("__init__.py", "_celery_command.py", "_exports.py", "_kombu.py"),
        "rpc/__init__.py",
    ]


def test_the_core_and_the_state_machines_are_pure() -> None:
    assert {"raft", "wire", "machine", "batteries", "linearizability", "rpc/http2"} <= set(PURE)
    assert all((SOURCE / name).is_file() for name in (*PURE_FILES, *IMPURE_FILES, *MAY_CALL_ID))


def test_the_engine_knows_a_state_machine_only_through_its_port() -> None:
    """`test_imports_point_down` holds each file to this."""
    products = {name for name in LAYERS if name.startswith(("machine", "library", "sqlite", "server"))}
    assert allowed("node") & products == {"machine/ports"}
    assert {"raft", "runtime", "storage", "transport", "wire"} <= allowed("node")


def test_the_layer_table_has_no_cycles() -> None:
    for package, below in LAYERS.items():
        for name in below:
            assert package not in allowed(name), f"{package} and {name} may import each other"


def holds_for_each(paths: Iterable[Path]) -> Callable[[Callable[[Path], None]], Callable[[], None]]:
    """Make one test of a check that has to hold for each module. Thousands of tests would take longer."""

    def as_test(check: Callable[[Path], None]) -> Callable[[], None]:
        def test() -> None:
            for path in paths:
                check(path)

        test.__name__, test.__doc__ = check.__name__, check.__doc__
        return test

    return as_test


@pytest.mark.slow
@holds_for_each(modules())
def test_imports_point_down(path: Path) -> None:
    package = package_of(path)
    may = allowed(package)
    for line, name in imports(path):
        parts = name.split(".")
        if parts[0] != "oarlock" or len(parts) == 1 or parts[1] == "_exports":
            continue
        target = layer_of(parts[1:])
        if package == "" and target == "":
            continue
        if (
            target == ""
            and package in {"cli", "lab", "library/remote", "rpc/grpc", "server"}
            and parts[1].startswith("__")
        ):
            continue  # the version number
        assert target in may, f"{label(path)}:{line} imports {name}; {package or 'the top'} may not"


@pytest.mark.slow
@holds_for_each(sorted((SOURCE / "machine").rglob("*.py")))
def test_imports_inside_machine_point_down(path: Path) -> None:
    own = path.relative_to(SOURCE / "machine").with_suffix("").parts[0]
    if own == "__init__":
        return
    assert own in MACHINE_LAYERS or path.parent.name == "machine", f"{own} has no row in ARCHITECTURE.md"
    for line, name in imports(path):
        if name.startswith("oarlock.machine."):
            target = name.split(".")[2]
            assert MACHINE_LAYERS.get(target, 0) <= MACHINE_LAYERS.get(own, 0), (
                f"{label(path)}:{line} imports {name}"
            )


@pytest.mark.slow
@holds_for_each([path for path in modules() if not label(path).startswith((*FOR_SQLITE, "sim/"))])
def test_only_the_modules_for_sqlite_load_it(path: Path) -> None:
    """All others import them inside a function, once they know that they have a database."""
    barred = [
        f"oarlock.{each.removesuffix('.py').removesuffix('/').replace('/', '.')}." for each in FOR_SQLITE
    ]
    for line, name in imports(path, at_once=True):
        assert not f"{name}.".startswith(("sqlite3.", *barred)), f"{label(path)}:{line} imports {name}"


@pytest.mark.slow
@holds_for_each(modules())
def test_nothing_that_can_run_code_from_bytes_is_imported(path: Path) -> None:
    for line, name in imports(path):
        assert name.split(".")[0] not in NEVER, f"{label(path)}:{line} imports {name}"


@pytest.mark.slow
@holds_for_each([path for path in modules() if package_of(path) != "testing"])
def test_no_assert_statement_guards_production_code(path: Path) -> None:
    for node in nodes(path):
        assert not isinstance(node, ast.Assert), (
            f"{label(path)}:{node.lineno}: `python -O` removes assert; use invariant()"
        )


PURE_PATHS = [path for path in modules() if is_pure(path)]


@pytest.mark.slow
@holds_for_each(PURE_PATHS)
def test_pure_modules_import_no_impure_module(path: Path) -> None:
    for line, name in imports(path):
        root = name.split(".")[0]
        if root in ("datetime", "uuid") and label(path).startswith((*VALUE_LAYERS, *NAME_DATETIME)):
            assert not re.search(r"(?<!oarlock\.)\b(now|utcnow|today|uuid\d)\(", path.read_text()), label(
                path
            )
            continue  # These files name the classes of values.
        assert root not in IMPURE_MODULES, f"{label(path)}:{line} imports {name}; it is to be pure"
        if root == "pathlib":
            assert label(path) == "errors.py", f"{label(path)}:{line} imports pathlib; it is to be pure"


@pytest.mark.slow
@holds_for_each(PURE_PATHS)
def test_pure_modules_take_randomness_as_an_argument(path: Path) -> None:
    """`random.Random` is allowed as a type, but not creating a generator or using the global one."""
    for node in nodes(path):
        if isinstance(node, ast.ImportFrom) and node.module == "random":
            names = {alias.name for alias in node.names}
            assert names == {"Random"}, f"{label(path)}:{node.lineno} imports {names} from random"
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id == "random":
            # A parameter or attribute named `random` is fine; only the module is not.
            imported = any(name == "random" for _, name in imports(path))
            assert not imported or node.attr == "Random", f"{label(path)}:{node.lineno}: random.{node.attr}"
        if isinstance(node, ast.Call):
            made = ast.unparse(node.func)
            assert made not in {"Random", "random.Random"}, f"{label(path)}:{node.lineno} makes a generator"


@pytest.mark.slow
@holds_for_each(PURE_PATHS)
def test_pure_modules_call_nothing_impure(path: Path) -> None:
    """They use no files and no console. `id()` and `hash()` differ between two equal runs."""
    forbidden = IMPURE_CALLS - {"id"} if label(path) in MAY_CALL_ID else IMPURE_CALLS
    for node in nodes(path):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            assert node.func.id not in forbidden, f"{label(path)}:{node.lineno} calls {node.func.id}()"


@holds_for_each(PURE_PATHS)
def test_pure_modules_never_iterate_over_a_set_expression(path: Path) -> None:
    """The order of a set differs between processes."""
    for node in nodes(path):
        iterables = []
        if isinstance(node, ast.For):
            iterables = [node.iter]
        elif isinstance(node, ast.ListComp | ast.DictComp | ast.GeneratorExp):
            iterables = [generator.iter for generator in node.generators]
        for iterable in iterables:
            made_here = isinstance(iterable, ast.Set | ast.SetComp) or (
                isinstance(iterable, ast.Call)
                and isinstance(iterable.func, ast.Name)
                and iterable.func.id in {"set", "frozenset"}
            )
            assert not made_here, f"{label(path)}:{iterable.lineno} iterates over a set"


@pytest.mark.slow
def test_only_a_few_modules_read_bytecode() -> None:
    pattern = re.compile(r"^ *(import|from) (dis|opcode)\b|\.opname\b|\.co_code\b", re.MULTILINE)
    readers = {path.name for path in SOURCE.rglob("*.py") if pattern.search(path.read_text())}
    assert readers == {"instructions.py", "uses.py", "writes.py", "code_identity.py", "exception_table.py"}


@pytest.mark.slow
def test_only_the_adapter_assigns_its_attributes() -> None:
    """The exception is the loop over the usual calls, which inlines `note_run`."""

    def assigned(path: Path, owners: str) -> set[str]:
        stores = (
            each for each in nodes(path) if isinstance(each, ast.Attribute) and type(each.ctx) is ast.Store
        )
        return {each.attr for each in stores if re.fullmatch(owners, ast.unparse(each.value))}

    own = assigned(SOURCE / "machine/adapter.py", "self")
    found = {
        (label(path), name) for path in modules() for name in assigned(path, r".*(adapter|machine)") & own
    }
    assert found == {("machine/execution/on_every_member.py", "changed_at")}


@pytest.mark.slow
def test_http2_uses_asyncio_in_one_file_only() -> None:
    users = {
        label(path) for path in modules() if any(name.startswith("asyncio") for _, name in imports(path))
    }
    assert {name for name in users if name.startswith("rpc/http2/")} <= {"rpc/http2/aio.py"}


@pytest.mark.slow
def test_every_module_has_a_docstring() -> None:
    for path in modules():
        text = ast.get_docstring(parsed(path))
        assert re.search(r"\w", text or ""), f"{label(path)} has no module docstring"


def test_the_library_has_no_import_cycle_even_in_its_types() -> None:
    paths = {
        "oarlock." + label(path)[:-3].replace("/", "."): path
        for name in ("library", "ready")
        for path in (SOURCE / name).rglob("*.py")
    }
    graph = {
        module: {each for _, name in imports(path) for each in (name, name.rpartition(".")[0])} & paths.keys()
        for module, path in paths.items()
    }
    order = list(TopologicalSorter(graph).static_order())  # raises CycleError
    assert "oarlock.library.access" in graph["oarlock.library.replica"]
    assert len(order) == len(paths)


def empty_callbacks(tree: ast.AST) -> Iterator[int]:
    """Yield the lines that assign an attribute a lambda which only returns a constant."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(node.value, ast.Lambda):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            body = node.value.body
            is_constant = isinstance(body, ast.Constant) or re.fullmatch(r"[][(){}A-Z_]+", ast.unparse(body))
            if is_constant and any(isinstance(each, ast.Attribute) for each in targets):
                yield node.lineno


@pytest.mark.parametrize(
    ("code", "is_empty"),
    [
        ("self.on_change: Callable[[], None] = lambda: None", True),
        ("runtime.is_watched = lambda: False", True),
        ("self.waiting = lambda: []", True),
        ("self.answer = lambda join: STARTING", True),
        ("self.leader = lambda: raft.leader_id", False),
        ("def __init__(self, on_change=lambda: None): self.on_change = on_change", False),
    ],
)
def test_an_empty_callback_is_detected(code: str, is_empty: bool) -> None:
    assert any(empty_callbacks(ast.parse(code))) is is_empty


@pytest.mark.slow
def test_no_callback_begins_empty() -> None:
    found = [f"{label(path)}:{line}" for path in modules() for line in empty_callbacks(parsed(path))]
    assert not found, "pass the callback to the constructor, or begin with `unbound`"
