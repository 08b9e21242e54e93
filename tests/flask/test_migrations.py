"""`FlaskMachine.migrate` runs Flask-Migrate's revisions, and never `env.py`."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from flask import Flask
from flask_migrate import Migrate

import oarlock
from oarlock import UsageError
from oarlock.flask import FlaskMachine
from oarlock.machine.versions import encode_switch
from oarlock.sqlalchemy import engine
from tests.flask.shop import URL, Shop, db
from tests.sqlite.members import Leader
from tests.sqlite.test_statement_log import assert_replays

pytestmark = pytest.mark.slow

REVISION = """
import sqlalchemy as sa
from alembic import op

revision, down_revision = {!r}, {!r}

def upgrade({}):
    {}
"""


def write_revision(project: Path, name: str, parent: str | None, body: str, parameters: str = "") -> None:
    (project / f"migrations/versions/{name}.py").write_text(REVISION.format(name, parent, parameters, body))


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "migrations/versions").mkdir(parents=True)
    (tmp_path / "migrations/env.py").write_text("raise SystemExit('env.py has run')")
    (tmp_path / "migrations/alembic.ini").write_text("[alembic]")
    write_revision(tmp_path, "one", None, "op.create_table('boats', sa.Column('name', sa.Text))")
    write_revision(tmp_path, "two", "one", "op.execute(\"insert into boats values ('ark')\")")
    return tmp_path


def class_in(root: Path, *revisions: str, **options: Any) -> Any:
    class Boats(FlaskMachine, version=3):
        def create_app(self) -> Flask:
            app = Flask("boats", root_path=str(root))
            app.config["SQLALCHEMY_DATABASE_URI"] = URL
            db.init_app(app)
            Migrate(app, db, **options)
            return app

        @oarlock.upgrade(to=2)
        def first(self) -> None:
            self.migrate(revisions[0])

        @oarlock.upgrade(to=3)
        def second(self) -> None:
            self.migrate(revisions[-1])

        @oarlock.command
        def migrate_now(self) -> None:
            self.migrate(revisions[-1])

    return Boats


def test_each_upgrade_reaches_its_revision_with_the_options_of_flask_migrate(project: Path) -> None:
    leader = Leader(class_in(project, "one", "two", version_table="revision")())
    assert (leader.apply(encode_switch(2)), leader.rows()) == ([2], {"revision": [("one",)]})
    assert leader.apply(encode_switch(3)) == [3]
    assert leader.rows() == {"revision": [("two",)], "boats": [("ark",)]}
    assert_replays(leader)


def test_a_failed_revision_undoes_the_earlier_ones_of_its_upgrade(project: Path) -> None:
    write_revision(project, "three", "two", "raise LookupError('halfway')")
    (leader := Leader(class_in(project, "one", "three")())).apply(encode_switch(2))
    [failure] = leader.apply(encode_switch(3))
    assert "halfway" in str(failure)
    assert leader.rows() == {"alembic_version": [("one",)]}


def test_replicas_of_one_process_can_migrate_at_the_same_time(project: Path) -> None:
    insert = "op.execute(\"insert into boats values ('ark')\")"
    write_revision(project, "two", "one", f"for _ in range(20): __import__('time').sleep(0.001); {insert}")
    cls = class_in(project, "two")
    with ThreadPoolExecutor(3) as threads:
        counts = threads.map(lambda _: cls().db.execute("select count(*) from boats").fetchone()[0], range(3))
        assert list(counts) == [20] * 3


def test_the_directory_is_found_beside_the_package_or_in_the_working_directory(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (project / "boats/migrations").mkdir(parents=True)  # This one is not Alembic's.
    assert class_in(project / "boats", "two")().db.execute("select * from boats").fetchall() == [("ark",)]
    elsewhere = class_in(project / "installed/boats", "two")
    with pytest.raises(UsageError, match=f"there are no migrations in {project}/installed/boats/migrations"):
        elsewhere().migrate_now()
    monkeypatch.chdir(project)
    assert elsewhere().db.execute("select * from boats").fetchall() == [("ark",)]


def test_a_revision_gets_what_the_command_line_gives_it(
    project: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    body = """from alembic import context
    url = context.config.get_main_option("sqlalchemy.url")
    with sa.create_engine(url).begin() as connection:
        for each in (sa.make_url(url), op.get_bind().engine.url):
            connection.execute(sa.text("insert into boats values (:name)"), {"name": each.drivername})"""
    write_revision(project, "two", "one", body)
    shutil.copytree(project, moved := tmp_path_factory.mktemp("moved") / "100%s")
    boats = class_in(moved, "one", "two")()
    assert boats.db.execute("select * from boats").fetchall() == [("sqlite",), ("sqlite",)]
    assert str(engine(boats).url) == URL


def test_a_revision_that_creates_a_second_application_is_told_so(project: Path) -> None:
    body = """from tests.flask.shop import create_app, db
    with create_app().app_context():
        db.session.execute(sa.text("delete from boats"))"""
    write_revision(project, "two", "one", body)
    with pytest.raises(UsageError, match="uses a second application"):
        class_in(project, "two")().migrate_now()


def test_what_cannot_work_is_refused(project: Path) -> None:
    class Without(Shop, version=3):
        @oarlock.upgrade(to=3)
        def second(self) -> None:
            self.migrate("one")

    with pytest.raises(UsageError, match="needs Flask-Migrate"):
        Without().guests()
    with pytest.raises(UsageError, match="only works in an upgrade"):
        class_in(project, "one")().migrate_now()
    with pytest.raises(UsageError, match="name the revision, which is now two"):
        class_in(project, "head")().migrate_now()
    write_revision(project, "three", "two", "pass", parameters="engine_name")
    with pytest.raises(UsageError, match="for several databases"):
        class_in(project, "three")().migrate_now()
