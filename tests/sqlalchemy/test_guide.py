"""The programs in the guide to SQLAlchemy work as shown."""

import runpy
import sys
from contextlib import closing
from datetime import date
from pathlib import Path
from types import ModuleType
from typing import Annotated, Any

import httpx2
import pytest
from alembic import command
from alembic.config import Config
from fastapi import Depends, FastAPI
from sqlmodel import Session, SQLModel, create_engine

from oarlock import CommandFailed, Replica
from oarlock.machine.versions import encode_switch
from oarlock.server.processes import HOST, PortReservation
from tests.sqlite.members import Leader
from tests.sqlite.test_statement_log import assert_replays
from tests.test_docs import ROOT, blocks

PAGE = ROOT / "docs/guide/library/sqlalchemy.md"
BLOG, GLOBAL, MIGRATED, SEASON, ROUTE_BEFORE, ROUTE_AFTER = blocks(PAGE, "python")
FIRST = """
revision, down_revision = "1a6f", None
def upgrade():
    key = sa.Column("id", sa.Integer, primary_key=True)
    posts = op.create_table("posts", key, sa.Column("title", sa.Text))
    op.create_index("by_title", "posts", ["title"])
    op.create_index("once", "posts", ["title", "id"], unique=True)
    op.create_table("likes", sa.Column("post", sa.Integer, sa.ForeignKey("posts.id", ondelete="CASCADE")))
    op.bulk_insert(posts, [{"title": "one"}])
    op.execute("insert into likes values (1)")
"""
SECOND = """
revision, down_revision = "2b7e", "1a6f"
def upgrade():
    with op.get_context().autocommit_block():
        op.execute("PRAGMA foreign_keys=OFF")
    with op.batch_alter_table("posts") as batch:
        batch.add_column(sa.Column("summary", sa.Text, server_default="none"))
        batch.drop_index("once")
        batch.alter_column("title", nullable=False)
"""


def leader_of(code: str, directory: Path) -> Leader:
    (path := directory / "program.py").write_text(code)
    leader = Leader(runpy.run_path(str(path))["Blog"]())
    assert leader.apply(encode_switch(2)) == [2]
    return leader


def test_the_blog_stores_posts(tmp_path: Path) -> None:
    leader = leader_of(BLOG, tmp_path)
    assert [leader.submit(type(leader.machine).post, each) for each in "ab"] == [1, 2]
    assert leader.machine.titles() == ["a", "b"]
    assert not leader.adapter.backend.surprises
    assert_replays(leader)


def test_the_global_session_serves_one_instance_after_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "blog", blog := ModuleType("blog"))
    exec(BLOG, vars(blog))
    leader = leader_of(GLOBAL, tmp_path)
    cls = type(leader.machine)
    assert leader.submit(cls.post, "a") == 1
    with pytest.raises(CommandFailed, match="UNIQUE"):
        leader.submit(cls.post, "a")
    assert (leader.submit(cls.post, "b"), cls().post("b")) == (2, 1)


async def post_race(route: str, names: dict[str, Any]) -> Any:
    app = FastAPI()
    code = compile(route, PAGE.name, "exec", dont_inherit=True)
    exec(code, names | {"app": app, "Annotated": Annotated, "Depends": Depends})
    async with httpx2.AsyncClient(transport=httpx2.ASGITransport(app), base_url="http://season") as client:
        return (await client.post("/races", params={"day": date(2020, 1, 2).isoformat()})).json()


@pytest.mark.slow
async def test_the_route_returns_the_same_race_after_its_move(tmp_path: Path) -> None:
    (path := tmp_path / "season.py").write_text(SEASON)
    program, engine = runpy.run_path(str(path)), create_engine(f"sqlite:///{tmp_path / 'season.db'}")
    SQLModel.metadata.create_all(engine, [program["Race"].__table__])
    with Session(engine) as session:
        before = await post_race(ROUTE_BEFORE, program | {"get_session": lambda: session})
    engine.dispose()
    with closing(PortReservation()) as ports:
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        async with Replica(program["Season"](), name="a", data_dir=None, initial_cluster=peers) as replica:
            after = await post_race(
                ROUTE_AFTER, program | {"Member": Annotated[Any, Depends(lambda: replica)]}
            )
    assert before == after == {"id": 1, "day": "2020-01-02"}


def test_alembic_replaces_a_table_with_one_changed_line_in_its_template(tmp_path: Path) -> None:
    command.init(Config(tmp_path / "alembic.ini"), str(scripts := tmp_path / "migrations"))
    old, new = (line[1:] for line in blocks(PAGE, "diff")[0].splitlines())
    (scripts / "env.py").write_text((scripts / "env.py").read_text().replace(old, new))
    for name, code in (("first", FIRST), ("second", SECOND)):
        (scripts / f"versions/{name}.py").write_text(f"import sqlalchemy as sa\nfrom alembic import op{code}")
    leader = leader_of(MIGRATED, tmp_path)
    assert leader.apply(encode_switch(3)) == [3]
    assert leader.rows() == {"alembic_version": [("2b7e",)], "likes": [(1,)], "posts": [(1, "one", "none")]}
    assert_replays(leader)
