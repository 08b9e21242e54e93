"""Compare the time until a member's first command with the time for importing its class.

The class has many commands on many models of SQLAlchemy, and the member has a build. SQLAlchemy comes from
the virtual environment, or from a folder that `pip install --target` has filled. The times are CPU times,
include the start of Python, and the bytecode is cached. The exit status is 1 if the first command ends
later than twice the import plus two seconds.

    .venv/bin/python benchmarks/member_start.py [--rounds 5] [--commands 100] [--models 50]
"""

import argparse
import os
import socket
import subprocess
import sys
import tempfile
from importlib.metadata import version
from pathlib import Path
from statistics import median

from harness.report import machine, print_table, rounded, run_benchmark

HEAD = """
import oarlock
from oarlock.sqlalchemy import engine
from sqlalchemy import ForeignKey, delete, func, select, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

class Base(DeclarativeBase):
    pass
"""
MODEL = """
class Row{own}(Base):
    __tablename__ = "table{own}"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(index=True)
    first_id: Mapped[int | None] = mapped_column(ForeignKey("table0.id"))
    first = relationship("Row0")
"""
CLASS = """
class Shop(oarlock.SqliteMachine, version=2):
    @oarlock.upgrade(to=2)
    def create_tables(self) -> None:
        Base.metadata.create_all(engine(self))
"""
COMMAND = """
    @oarlock.command
    def command{number}(self, name: str) -> int:
        with Session(engine(self)) as session, session.begin():
            session.{step}
            return {number} + session.scalar(select(func.count()).select_from({row}))
"""
STEPS = (
    "add({row}(name=name))",
    "execute(update({row}).where({row}.name == name).values(name=name.upper()))",
    "execute(delete({row}).where({row}.name.like(name)))",
    "scalars(select({row}).filter_by(name=name).order_by({row}.id.desc()).limit(3)).all()",
)
START = """
import logging, sys, tempfile, time
from shop import Shop

imported = time.process_time()
from oarlock.sync import Replica

logging.disable(logging.WARNING)  # A busy machine causes warnings about slow commands.
with tempfile.TemporaryDirectory() as data_dir:
    options = {"initial_cluster": sys.argv[1], "request_timeout": 600, "build": "one"}
    with Replica(Shop(), name="a", data_dir=data_dir, **options) as replica:
        started = time.process_time()
        replica.submit(Shop.command0, "oar")
        print(imported, started, time.process_time())
"""


def source_of_class(commands: int, models: int) -> str:
    parts = [HEAD, *(MODEL.format(own=each) for each in range(models)), CLASS]
    for number in range(commands):
        row = f"Row{number % models}"
        parts.append(COMMAND.format(number=number, row=row, step=STEPS[number % len(STEPS)].format(row=row)))
    return "".join(parts)


def import_and_start(path: list[Path]) -> list[float]:
    """Return the CPU time of a new process after its import, its start, and its first command."""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, path))}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        cluster = f"a=http://127.0.0.1:{probe.getsockname()[1]}"
    output = subprocess.check_output([sys.executable, "-c", START, cluster], env=environment, timeout=900)
    return [*map(float, output.split())]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--commands", type=int, default=100)
    parser.add_argument("--models", type=int, default=50)
    options = parser.parse_args()
    rows, is_late = [], False
    with tempfile.TemporaryDirectory() as directory:
        program, packages = Path(directory, "program"), Path(directory, "packages")
        program.mkdir()
        (program / "shop.py").write_text(source_of_class(options.commands, options.models))
        install = [sys.executable, "-m", "pip", "install", "-q", "--target", str(packages)]
        subprocess.run([*install, f"sqlalchemy=={version('sqlalchemy')}"], check=True)
        for name, path in {"virtual environment": [program], "--target": [program, packages]}.items():
            import_and_start(path)  # This run writes the bytecode.
            rounds = [import_and_start(path) for _ in range(options.rounds)]
            imported, started, served = map(median, zip(*rounds, strict=True))
            limit = 2 * imported + 2
            is_late |= served > limit
            rows.append([name, *(rounded(each, "s") for each in (imported, started, served, limit))])
    print(machine())
    print_table(["packages", "import", "until the start", "until the first command", "limit"], rows)
    return int(is_late)


if __name__ == "__main__":
    run_benchmark(main)
