"""A program with the recipe of 0.9 moves to `FlaskMachine`, on the data that 0.9 has written."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.flask.recipe import RECIPE
from tests.flask.test_guide import PROGRAMS, SECOND_UPGRADE
from tests.older_release import RELEASE_0_9, environment_of
from tests.polling import PATIENCE

pytestmark = pytest.mark.peers

WRITE_MIGRATIONS = """
from pathlib import Path
import flask_migrate
from app import create_app

with create_app().app_context():
    flask_migrate.init()
    flask_migrate.migrate(rev_id="1a6f")
    flask_migrate.revision(rev_id="2b7e")
path = Path("migrations/env.py")
path.write_text(path.read_text().replace("fileConfig(config.config_file_name)", ""))
"""
MEMBER = """
import json, os, sys
import oarlock
from notes import Notes
from oarlock.sync import Replica

cluster, build, title, end = sys.argv[1:]
machine = Notes()
options = dict(name="a", data_dir="data", initial_cluster=cluster, build=build or None, request_timeout=60)
with Replica(machine, **options) as replica:
    replica.submit(Notes.save, title)
    if end == "crash":  # The next start finds a snapshot, and a command after it.
        replica.snapshot()
        replica.submit(Notes.save, "logged")
    [(revision,)] = machine.db._store.copy.execute("select * from alembic_version", ())
    report = replica.query(Notes.titles), revision, list(machine.db._warnings.values())
    print(json.dumps(report), flush=True)
    if end == "crash":
        os._exit(0)
"""


def moved(notes: str) -> str:
    """Edit the class as the upgrade notes say."""
    for before, after in (
        ("    @in_app\n", ""),
        ("from context import in_app", "from app import create_app\nfrom oarlock.flask import FlaskMachine"),
        ("oarlock.SqliteMachine", "FlaskMachine"),
    ):
        assert before in notes
        notes = notes.replace(before, after)
    return notes + "\n    def create_app(self):\n        return create_app()\n"


@pytest.fixture
def cluster() -> Iterator[str]:
    """The port stays reserved, or another test could take it between two runs of the member."""
    with closing(PortReservation()) as ports:
        yield f"a=http://{HOST}:{ports.take()}"


@pytest.mark.lengthy
@pytest.mark.parametrize(("has_builds", "end"), [(True, "stop"), (False, "crash")])
def test_the_data_of_the_recipe_opens_and_its_upgrade_is_recognized(
    has_builds: bool, end: str, cluster: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    def python(program: str, *arguments: str, **environment: str) -> str:
        command = [sys.executable, "-c", program, *arguments]
        options = {"cwd": tmp_path, "env": os.environ | environment, "timeout": 4 * PATIENCE}
        return subprocess.check_output(command, text=True, **options)

    def run(notes: str, title: str, end: str = "stop", **environment: str) -> Any:
        (tmp_path / "notes.py").write_text(notes)
        return json.loads(python(MEMBER, cluster, title if has_builds else "", title, end, **environment))

    for name, code in (PROGRAMS | RECIPE).items():
        (tmp_path / name).write_text(code)
    python(WRITE_MIGRATIONS, LOCAL_DATABASE=f"sqlite:///{tmp_path}/local.db")
    titles, *_ = run(RECIPE["notes.py"], "old", end, **environment_of(RELEASE_0_9, tmp_path_factory))

    (tmp_path / "context.py").unlink()
    notes = moved(RECIPE["notes.py"])
    assert run(notes, "moved") == [[*titles, "moved"], "1a6f", []]
    if not has_builds:
        return  # The next upgrade would only run some time after the start.

    # Later upgrades can use `migrate`. An applied one cannot, which is why the notes say to keep its body.
    notes = notes.replace("version=2", "version=3") + SECOND_UPGRADE.format("2b7e")
    first, last = notes.index("migrate = current_app"), notes.index('"1a6f")')
    edited = notes[:first] + "self.migrate(" + notes[last:]
    _, revision, [warning] = run(edited, "edited")
    assert (revision, "Notes.create_tables was added or edited" in warning) == ("2b7e", True)
