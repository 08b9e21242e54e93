"""A new release of Oarlock is no edit of the program, even if a constant has another value."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.older_release import PEER_RELEASES, environment_of
from tests.polling import PATIENCE

FORUM = """
import os
import oarlock

BANNED = tuple(os.environ["BANNED"].split())  # This stands for the order of a set.

class Forum(oarlock.StateMachine):
    posts: int = 0

    @oarlock.command
    def post(self, text: str) -> int:
        self.posts += not text.startswith(BANNED)
        return self.posts
"""
POST_AND_CRASH = """
import os, sys
from oarlock.sync import Replica
from forum import Forum

with Replica(Forum(), name="a", data_dir="data", initial_cluster={"a": sys.argv[1]}) as replica:
    print(replica.submit(Forum.post, "hello"), flush=True)
    os._exit(0)
"""


@pytest.mark.peers
@pytest.mark.parametrize("release", PEER_RELEASES)
def test_unedited_files_replay_the_log_of_the_previous_release(
    release: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    (tmp_path / "forum.py").write_text(FORUM)
    with closing(PortReservation()) as ports:
        command = [sys.executable, "-c", POST_AND_CRASH, f"http://{HOST}:{ports.take()}"]

        def run(**variables: str) -> str:
            environment = os.environ | variables
            return subprocess.check_output(
                command, cwd=tmp_path, env=environment, text=True, timeout=PATIENCE
            )

        assert run(BANNED="spam eggs", **environment_of(release, tmp_path_factory)) == "1\n"
        assert run(BANNED="eggs spam") == "2\n"
