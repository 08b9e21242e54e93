"""The guide to Flask-SQLAlchemy works as shown, with the files that Flask-Migrate writes."""

import importlib
import re
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import flask_migrate
import pytest

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.examples.test_application import TUTORIAL, Shell
from tests.examples.test_application import shell as shell
from tests.test_docs import ROOT, blocks

# Flask-Migrate's own template calls it.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:'get_engine' is deprecated")]

PAGE = ROOT / "docs/guide/library/flask-sqlalchemy.md"
PROGRAMS = {code.split()[1]: code for code in blocks(PAGE, "python")}
SECOND_UPGRADE = """
    @oarlock.upgrade(to=3)
    def add_summaries(self) -> None:
        self.migrate("{}")
"""


@pytest.fixture(autouse=True)
def _project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Write the guide's files, and let the application create `notes.db` with one row."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    for name, code in PROGRAMS.items():
        Path(name).write_text(code)
        monkeypatch.delitem(sys.modules, Path(name).stem, raising=False)
    with pytest.MonkeyPatch.context() as before:
        before.setenv("LOCAL_DATABASE", f"sqlite:///{tmp_path}/notes.db")
        before.setattr("logging.config.fileConfig", lambda name: None)  # It would close pytest's handlers.
        models = importlib.import_module("models")
        with importlib.import_module("app").create_app().app_context():
            flask_migrate.init()
            flask_migrate.migrate(rev_id="1a6f")
            flask_migrate.upgrade()
            models.db.session.add(models.Note(title="old"))
            models.db.session.commit()
            pool = models.db.engine.pool
    pool.dispose()
    yield
    for name in PROGRAMS:
        sys.modules.pop(Path(name).stem, None)


def test_the_test_of_the_routes_passes() -> None:
    with closing(PortReservation()) as ports:
        program = PROGRAMS["test_routes.py"].replace("127.0.0.1:7001", f"{HOST}:{ports.take()}")
        exec(program.replace("@pytest.fixture\n", ""), names := {})
        for client in names["client"]():
            names["test_a_saved_note_is_listed"](client)


@pytest.mark.peers
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="sqlite3 is not installed")
@pytest.mark.parametrize("is_stamped", [True, False])
def test_a_file_that_the_migrations_have_not_built_moves_in(is_stamped: bool) -> None:
    with closing(sqlite3.connect("notes.db")) as database:
        database.execute("create index by_hand on note (title, id)")
        if not is_stamped:
            database.execute("drop table alembic_version")
    subprocess.run(blocks(PAGE, "sh")[0], shell=True, check=True)
    [line] = re.findall(r"`(schema = .*?)`", PAGE.read_text())
    without_upgrade = re.sub(r"@oarlock.upgrade.*?\"1a6f\"\)", line, PROGRAMS["notes.py"], flags=re.DOTALL)
    Path("notes.py").write_text("from pathlib import Path\n" + without_upgrade.replace(", version=2", ""))
    notes = importlib.reload(importlib.import_module("notes")).Notes()
    oarlock.restore("notes.db", "a", name="a", initial_cluster="a=http://127.0.0.1:7001", machine=notes)
    oarlock.replay(moved := type(notes)(), "a")
    assert moved.titles() == ["old"]


@pytest.mark.lengthy
@pytest.mark.peers
def test_the_application_moves_into_three_members_and_is_migrated(
    shell: Shell, capfd: pytest.CaptureFixture[str]
) -> None:
    # The worker has this listener, too, and would report a member that lacks it.
    listener = '    db.event.listen(db.session, "before_commit", lambda session: Note)\n    return app\n'
    Path("app.py").write_text(
        "from models import Note\n" + PROGRAMS["app.py"].replace("    return app\n", listener)
    )
    move_in, start_three, *_ = blocks(TUTORIAL, "sh")
    lines = dict(zip("abc", start_three.replace("app:app", "wsgi:app").splitlines(), strict=True))
    shell.run(move_in)
    for name, line in lines.items():
        shell.start(name, line)

    def save(title: str, port: int) -> None:
        """Repeat the request until the note exists already, since an election may fail any of them."""
        request = f"curl -o /dev/null -w '%{{http_code}}' -d title={title} 127.0.0.1:{port}/notes"
        shell.expect(request, "422")

    for port, title in zip((8001, 8002, 8003), "abc", strict=True):
        save(title, port)

    column = '    summary = db.Column(db.String(80), server_default="!")\n'
    Path("models.py").write_text(PROGRAMS["models.py"] + column)
    shell.run(blocks(PAGE, "sh")[1])
    [revision] = [each.name[:12] for each in Path("migrations/versions").glob("*_add_summaries.py")]
    notes = PROGRAMS["notes.py"].replace("version=2", "version=3") + SECOND_UPGRADE.format(revision)
    Path("notes.py").write_text(notes.replace("[note.title ", "[note.title + note.summary "))
    for name in "ab":
        shell.stop(name)
        shell.start(name, lines[name])
        shell.until_healthy(name)
    shell.stop("c")
    save("d", 8002)
    shell.expect("curl 127.0.0.1:8001/notes", '["old!","a!","b!","c!","d!"]\n')
    assert "lacks listeners" not in capfd.readouterr().err
