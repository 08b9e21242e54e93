"""The documentation is correct: its links, commands and programs work."""

import ast
import asyncio
import contextlib
import inspect
import os
import re
import runpy
import signal
import sqlite3
import subprocess
import sys
import textwrap
from functools import partial
from pathlib import Path
from typing import Any

import click
import pytest

import oarlock
from oarlock.cli import oarlock as ROOT_COMMAND
from oarlock.errors import NotLeader
from oarlock.machine import at
from oarlock.server import flag_table
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE
from tests.server.api.single import SingleMember
from tests.settings import seed_or
from tests.setups.marks import in_process, local_state
from tests.setups.replica import in_setup
from tests.setups.setup import Setup

ROOT = Path(__file__).resolve().parent.parent
DOCUMENTS = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\[[^\]]*\]\(([^)#\s]*)(?:#([^)\s]*))?\)")
HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)
COMMAND = re.compile(r"(?<![\w./-])oarlock(?=\s|$)((?: (?!#)|\\\n|[^\s;|&)`])*)", re.MULTILINE)
"""A call of the command line, up to the end of the line, a comment, or the next command."""


def name(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def blocks(path: Path, language: str) -> list[str]:
    return [code for kind, code in BLOCK.findall(path.read_text("utf-8")) if kind == language]


def anchors(path: Path) -> set[str]:
    """The anchors of a page's headings, as GitHub makes them."""
    found: dict[str, int] = {}
    for heading in HEADING.findall(BLOCK.sub("", path.read_text())):
        text = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).lower().strip()
        anchor = re.sub(r"[^\w -]", "", text).replace(" ", "-")
        found[anchor] = found.get(anchor, -1) + 1
        if found[anchor]:
            found[f"{anchor}-{found[anchor]}"] = 0
    return set(found)


def test_the_readme_repeats_the_figures_of_the_performance_page() -> None:
    number = re.compile(r"\d[\d,.]*\d")
    _, _, rest = (ROOT / "README.md").read_text().partition("**[Performance]")
    headlines = set(number.findall(rest.partition("\n## ")[0]))
    assert len(headlines) >= 3
    assert headlines <= set(number.findall((ROOT / "docs/reference/performance.md").read_text()))


@pytest.mark.slow
@pytest.mark.parametrize("path", DOCUMENTS, ids=name)
def test_every_link_has_a_target(path: Path) -> None:
    for target, anchor in LINK.findall(path.read_text()):
        if "://" in target:
            continue
        page = path.parent / target if target else path
        assert page.exists(), f"{name(path)} links to {target}"
        if anchor:
            assert anchor in anchors(page), f"{name(path)} links to {target}#{anchor}"


def test_every_page_can_be_reached_from_the_readme() -> None:
    """A link to a directory leads to a list of its pages."""
    reached: set[Path] = set()
    waiting = [ROOT / "README.md"]
    while waiting:
        if (page := waiting.pop()) in reached:
            continue
        reached.add(page)
        if page.is_dir():
            waiting += page.glob("*.md")
        elif page in DOCUMENTS:
            waiting += [(page.parent / to).resolve() for to, _ in LINK.findall(page.read_text()) if to]
    assert [name(page) for page in DOCUMENTS if page not in reached] == []


def test_the_list_of_all_pages_is_complete() -> None:
    """It leads to the pages on the internals through their directories, and to every other page by name."""
    contents = ROOT / "docs/contents.md"
    listed = {(contents.parent / to).resolve() for to, _ in LINK.findall(contents.read_text())}
    internals = {page for page in DOCUMENTS if "internals" in page.parts and page.parent in listed}
    assert sorted(map(name, set(DOCUMENTS) - listed - internals)) == ["README.md", "docs/contents.md"]


def commands(path: Path) -> list[str]:
    """The calls of `oarlock` in a page's shell examples and inline code."""
    text = path.read_text()
    inline = re.findall(r"`([^`\n]+)`", BLOCK.sub("", text))
    code = "\n".join([*blocks(path, "sh"), *blocks(path, "console"), *inline])
    return [arguments.replace("\\\n", " ") for arguments in COMMAND.findall(code)]


def check_command(arguments: str) -> None:
    """Raise `AssertionError` if the command or one of its options does not exist."""
    words = arguments.replace('"', " ").replace("'", " ").partition(" -- ")[0].split()
    command: click.Command = ROOT_COMMAND
    context = click.Context(command)
    given: list[str] = []
    for word in words:
        if word.startswith("-") and word != "-":
            given.append(word.partition("=")[0])
        elif isinstance(command, click.Group):
            found = command.get_command(context, word)
            if found is None and command.name == "check":
                found = command.get_command(
                    context, "history"
                )  # `check FILE` is short for `check history FILE`
            if found is None:
                assert given, f"no such command: oarlock {arguments}"  # the value of an option before it
            else:
                command = found
    known = {"-h", "--help"} | {
        option for parameter in command.params for option in (*parameter.opts, *parameter.secondary_opts)
    }
    if command is ROOT_COMMAND:
        known.add("--version")  # which is handled before the options are parsed
    if command is ROOT_COMMAND.get_command(context, "serve"):
        known |= {f"--{flag}" for flag in flag_table.KNOWN}
    assert set(given) <= known, f"oarlock {arguments}: no such option: {sorted(set(given) - known)}"


@pytest.mark.slow
@pytest.mark.parametrize("path", DOCUMENTS, ids=name)
def test_every_command_that_is_shown_exists_with_its_options(path: Path) -> None:
    for arguments in commands(path):
        check_command(arguments)


def test_a_wrong_command_in_a_page_is_detected() -> None:
    check_command(" --user ann:hers put /billing/42 paid")
    for wrong in (" putt key value", " put key --prefixx", " member ad d", " serve --data-dirs x"):
        with pytest.raises(AssertionError):
            check_command(wrong)


def test_the_configuration_page_is_up_to_date() -> None:
    script = runpy.run_path(str(ROOT / "scripts/generate_configuration.py"))
    assert script["PAGE"].read_text() == script["page"](), "run scripts/generate_configuration.py"


@pytest.mark.slow
@pytest.mark.parametrize("path", DOCUMENTS, ids=name)
def test_every_python_example_compiles(path: Path) -> None:
    for code in blocks(path, "python"):
        compile(code, name(path), "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


def test_the_reference_names_everything_that_the_library_provides() -> None:
    text = "".join((ROOT / f"docs/reference/{page}.md").read_text() for page in ("library", "errors"))
    parameters = set(inspect.signature(oarlock.Replica).parameters)
    methods = {method for method in dir(oarlock.Replica) if not method.startswith("_")}
    for word in {*oarlock.__all__, *parameters, *methods} - {"__version__"}:
        assert re.search(rf"\b{word}\b", text), f"not in docs/reference: {word}"


def test_each_name_of_the_library_has_one_task() -> None:
    page = (ROOT / "docs/reference/public-api.md").read_text()
    tasks = page.partition("| task | names |")[2].partition("\n\n")[0]
    assert sorted(re.findall(r"`(\w+)`", tasks)) == sorted(oarlock.__all__)


def test_the_class_on_sqlite_in_the_readme_sells_all_seats_or_none() -> None:
    exec(blocks(ROOT / "README.md", "python")[2], names := {"__name__": __name__})
    tickets = names["Tickets"]()
    assert tickets.buy(["A1", "A2"]) != tickets.buy(["B1"])
    with pytest.raises(sqlite3.IntegrityError):
        tickets.buy(["A3", "A2"])
    assert tickets.sold() == ["A1", "A2", "B1"]


@pytest.mark.promise
def test_the_first_client_of_a_ready_member_works(oarlock_member: Any, capsys: Any) -> None:
    exec(blocks(ROOT / "docs/choose.md", "python")[0], {})
    assert capsys.readouterr().out == "1\nsending to ann@example.org\n"
    assert oarlock_member.client.queue("mail").size() == 0


@pytest.mark.processes
def test_the_examples_in_the_tls_guide_work(tmp_path: Path) -> None:
    page = ROOT / "docs/guide/server/tls.md"
    [example] = blocks(page, "python")
    body = textwrap.indent(example.replace("ssl=", "timeout=100, ssl="), "    ")
    program = f"import asyncio\nasync def main():\n{body}asyncio.run(main())\nprint('written')\n"
    steps = "".join(blocks(page, "sh")) + f"\"{sys.executable}\" - <<'END'\n{program}END\n"
    busy = {"OARLOCK_COMMAND_TIMEOUT": "100s", "OARLOCK_UNSAFE_NO_FSYNC": "true"}  # for a busy machine
    command = tmp_path / "oarlock"
    command.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m oarlock.cli "$@"\n')
    command.chmod(0o700)
    with contextlib.closing(PortReservation()) as ports:
        for port in sorted(set(re.findall(r"127\.0\.0\.1:(\d{5})", steps))):
            ours, kind = ports.take(), port[1:]
            steps = steps.replace(f":{port}", f":{ours}").replace(f":${{n}}{kind}", f":${{at_{kind}[n]}}")
            steps = f"at_{kind}[{port[0]}]={ours}\n{steps}"
        with subprocess.Popen(
            ["bash", "-ec", f"{steps}\nkill $(jobs -p); wait"],
            cwd=tmp_path,
            env={**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", **busy},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as shell:
            try:
                stdout, stderr = shell.communicate(timeout=200)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(shell.pid, signal.SIGKILL)  # its members, if it has not stopped them
    assert stdout == "OK\ngreeting\nhello\nwritten\n", stderr


@pytest.mark.processes
@pytest.mark.promise
def test_the_example_tests_in_the_readme_and_the_guide_pass(tmp_path: Path) -> None:
    counter, readme, *_ = blocks(ROOT / "README.md", "python")
    (tmp_path / "counter.py").write_text(counter)
    guide = blocks(ROOT / "docs/guide/library/test-your-state-machine.md", "python")[0]
    for name, test, quick in (
        ("test_counter.py", readme, readme.replace("seeds=20", f"seeds=[{seed_or(1)}]")),
        ("test_guide.py", guide, guide.replace("check=", f"seeds=[{seed_or(1)}],\n        check=")),
    ):
        assert quick != test
        (tmp_path / name).write_text(quick)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "2 passed" in done.stdout


@pytest.mark.processes
def test_the_example_of_checking_a_history_works(tmp_path: Path) -> None:
    program = blocks(ROOT / "docs/guide/check-a-history.md", "python")[0]
    (tmp_path / "history.py").write_text(program)
    command = [sys.executable, "history.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout


@pytest.mark.processes
async def test_the_job_in_the_guide_to_elections_continues_after_an_outage(tmp_path: Path) -> None:
    _, program = blocks(ROOT / "docs/guide/server/leases-and-locks.md", "python")

    async def next_token(after: int = 0) -> int:
        while line := await running.stdout.readline():
            if (token := int(line.rsplit(maxsplit=1)[1])) > after:
                return token
        raise AssertionError((await running.stderr.read()).decode())

    async def until_warned(text: bytes) -> None:
        """Skip other reasons, because a busy machine can exceed the short limits without an outage."""
        while text not in (line := await running.stderr.readline()):
            assert b"campaigning again" in line

    async with SingleMember(tmp_path) as member, asyncio.timeout(PATIENCE):
        code = re.sub(r"Client\(\[.*\]\)", f"Client('{member.endpoint}', timeout=0.3)", program)
        code = code.replace("ttl=10", "ttl=1").replace("sleep(1)", "sleep(0.05)")
        running = await asyncio.create_subprocess_exec(
            *(sys.executable, "-u", "-c", code), stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        try:
            first = await next_token()
            member.replica.failure = NotLeader()
            await until_warned(b"campaigning again: lease")
            await until_warned(b"no answer within 0.3 s")
            member.replica.failure = None
            assert await next_token(first) > first
        finally:
            running.kill()
            await running.wait()


@pytest.mark.processes
@pytest.mark.setups
@in_process
def test_the_example_with_three_members_in_one_process_works(tmp_path: Path, setup: Setup) -> None:
    inventory = blocks(ROOT / "docs/guide/library/embed.md", "python")[0]
    trial = blocks(ROOT / "docs/guide/library/test-your-state-machine.md", "python")[-1]
    program = f"{inventory}\nimport asyncio\nfrom contextlib import AsyncExitStack\nasync def main():\n"
    program += "".join(f"    {line}\n" for line in trial.splitlines()) + "asyncio.run(main())\n"
    with contextlib.closing(PortReservation()) as ports:
        for port in ("7001", "7002", "7003"):
            program = program.replace(f":{port}", f":{ports.take()}")
        command = [sys.executable, "-c", in_setup(program, setup)]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.processes
@pytest.mark.setups
def test_the_programs_in_the_guide_to_batteries_work(tmp_path: Path, setup: Setup) -> None:
    shop, visitors = blocks(ROOT / "docs/guide/library/batteries.md", "python")
    with contextlib.closing(PortReservation()) as ports:
        code = shop.replace("127.0.0.1:7001", f"{HOST}:{ports.take()}")
        assert code != shop
        (tmp_path / "program.py").write_text(in_setup(code, setup))
        command = [sys.executable, "program.py"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100)
        assert (done.returncode, done.stdout) == (0, "1\ndeliver oar\n"), done.stderr
        assert setup.standby or not done.stderr  # Members of a larger cluster may wait for each other.
    names: dict[str, Any] = {}
    exec(visitors, names)
    entrance, seen = names["Visitors"](), []
    for seconds in (0, 30, 90):
        with at(seconds):
            seen.append(entrance.enter("ann"))
    assert seen == [True, False, True]


@pytest.mark.processes
@pytest.mark.setups
@local_state
async def test_the_programs_in_the_guide_without_asyncio_work(tmp_path: Path, setup: Setup) -> None:
    client = blocks(ROOT / "docs/guide/server/python-client.md", "python")[-2]
    [replica] = blocks(ROOT / "docs/guide/library/sync.md", "python")
    with contextlib.closing(PortReservation()) as ports:
        peer = f"{HOST}:{ports.take()}"
        async with SingleMember(tmp_path) as member:
            for program, expected in (
                (client, r"red\nNone\n"),
                (replica, r"5\nfrozenset\({.set.}\)\n"),
            ):
                code = program.replace("127.0.0.1:2379", member.endpoint).replace("127.0.0.1:7001", peer)
                assert code != program
                run = partial(subprocess.run, cwd=tmp_path, capture_output=True, text=True, timeout=100)
                done = await asyncio.to_thread(run, [sys.executable, "-c", in_setup(code, setup)])
                assert (done.returncode, done.stderr) == (0, "")
                assert re.fullmatch(expected, done.stdout), done.stdout


@pytest.mark.processes
def test_the_client_in_the_specification_of_the_protocol_works(oarlock_member: Any) -> None:
    page = (ROOT / "docs/internals/client-protocol.md").read_text()
    [program] = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    command = [sys.executable, "-c", program, oarlock_member.url.rpartition(":")[2]]
    assert subprocess.check_output(command, text=True, timeout=60) == "1\n1\n"
    assert oarlock_member.client.counter("hits").get("page") == 1
