"""The programs and commands for plain files work as the manual shows them."""

import asyncio
import runpy
import sys

import pytest

from oarlock.cli import run
from tests.sqlite.plain import test_files
from tests.sqlite.plain.test_files import LaterBlog, contents, write
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.slow


async def test_a_file_moves_through_a_cluster(cluster, tmp_path, monkeypatch, capfdbinary):
    async def cli(words):
        assert await asyncio.to_thread(run, ["replica", *words.split()]) == 0

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])  # --machine adds the working directory.
    monkeypatch.setitem(sys.modules, "blog", test_files)
    original = contents(write(name="blog.db"))
    [program] = blocks(ROOT / "docs/guide/library/sqlite-files.md", "python")
    for port, name in enumerate("abc", 7001):
        program = program.replace(f"{name}=http://127.0.0.1:{port}", f"{name}={cluster.url(name)}")
    exec(program.replace("data/", "").replace('"abc"', '"ab"'), names := {})
    await cli(f"restore blog.db c --machine blog:Blog --name c --initial-cluster {names['PEERS']}")

    # Without the third member, only the start of a restored cluster runs the upgrades.
    _, last = [await cluster.launch_one(LaterBlog, name, "abc") for name in "ac"]
    await last.submit(LaterBlog.run, ["delete from tags", "insert into drafts values ('new')"])
    await cli("backup a before.db --sqlite --until 1")
    assert contents("before.db") == original
    capfdbinary.readouterr()
    await cli("backup a - --sqlite")
    (tmp_path / "today.db").write_bytes(capfdbinary.readouterr().out)
    assert contents("today.db")[:2] == [[(1, 1, "Grüße 🚣", 2), (2, 2, "oars", 4)], []]


async def test_objects_become_tables(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    [program] = blocks(ROOT / "docs/reference/sqlite-files.md", "python")
    (tmp_path / "convert.py").write_text(program)
    classes = runpy.run_path("convert.py")
    old = await cluster.launch_one(classes["OldInventory"])
    await old.submit(old.machine.add, "oar", 3)
    await old.backup("inventory.backup")
    runpy.run_path("convert.py", run_name="__main__")
    assert test_files.move_in("inventory.db", classes["Inventory"]).rows() == {"stock": [("oar", 3)]}
