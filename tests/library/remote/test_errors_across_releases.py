"""Today's release reads the exceptions of the previous release, which reads today's."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager

import msgspec
import pytest

import oarlock
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.json_calls import call_with_json
from oarlock.server.processes import HOST, PortReservation
from tests.library.remote import exception_samples
from tests.library.remote.exception_samples import COMMANDS, RESULT_BYTES, Archive
from tests.older_release import PEER_RELEASES, environment_of
from tests.polling import PATIENCE

pytestmark = [pytest.mark.peers, pytest.mark.processes]

TODAY: dict[str, str] = {}
PROGRAM = (sys.executable, "-P", exception_samples.__file__)


@pytest.fixture(params=PEER_RELEASES)
def older(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    return environment_of(request.param, tmp_path_factory)


def run(release: dict[str, str], *arguments: str, given: bytes = b"") -> bytes:
    done = subprocess.run(
        (*PROGRAM, *arguments), input=given, env=os.environ | release, capture_output=True, timeout=PATIENCE
    )
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


@contextmanager
def member_of(release: dict[str, str]) -> Iterator[str]:
    with closing(PortReservation()) as ports:
        peer_url, url = (f"http://{HOST}:{ports.take()}" for _ in range(2))
        command = *PROGRAM, "member", peer_url, url
        with subprocess.Popen(command, stdin=subprocess.PIPE, env=os.environ | release) as process:
            try:
                yield url
            finally:
                process.kill()


@pytest.mark.lengthy
def test_every_exception_keeps_its_class_in_both_directions(older: dict[str, str]) -> None:
    written = run(older, "write")
    theirs, ours = msgspec.msgpack.decode(written, type=dict[str, Failure]), exception_samples.samples()
    assert {"Refused", "NotEnabled", "cause Full", "server.Compacted"} < theirs.keys() <= ours.keys()
    expected = {name: name.removeprefix("cause ") for name in theirs}

    here = exception_samples.read(written)
    assert here["any"] == expected
    # The errors of the key-value store travel as etcd's status codes, so a client need not accept them.
    assert all(here["usual"][name] == kind for name, kind in expected.items() if "server." not in name)

    sent = {name: ours[name] for name in theirs}
    there = msgspec.msgpack.decode(run(older, "read", given=msgspec.msgpack.encode(sent)))
    assert there["any"] == expected
    assert there["usual"] == msgspec.msgpack.decode(run(older, "read", given=written))["usual"]


def test_exceptions_with_more_content_arrive_as_they_do_within_the_older_release(
    older: dict[str, str],
) -> None:
    def read(writer: dict[str, str], reader: dict[str, str]) -> list[str]:
        return msgspec.msgpack.decode(run(reader, "read-content", given=run(writer, "write-content")))

    expected = read(older, older)
    assert expected[2] == "CommandFailed: ExceptionGroup: one, [KeyError('a')]"
    assert read(older, TODAY) == expected
    *others, invalid = read(TODAY, older)
    assert others == expected[:-1]
    assert invalid.startswith("CommandFailed: ValidationError: 1 validation error")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("older_side", ["client", "member"])
def test_commands_that_are_refused_for_their_large_results_are_retried(
    older: dict[str, str], older_side: str
) -> None:
    member, client = (older, TODAY) if older_side == "member" else (TODAY, older)
    with member_of(member) as url:
        assert int(run(client, "client", url)) == COMMANDS * RESULT_BYTES


async def test_the_errors_of_an_older_member_keep_their_codes(older: dict[str, str]) -> None:
    class Newer(Archive):
        @oarlock.query
        def size(self) -> int:
            return 0

    with member_of(older) as url:
        async with oarlock.connect(Newer(), url, request_timeout=PATIENCE) as cluster:
            for call, code in (
                (lambda: cluster.query(Newer.size), "unknown_query"),
                (cluster.snapshot, "not_admin"),
                (
                    lambda: call_with_json(cluster._access, "export", [b"[]"], {}, PATIENCE),
                    "argument_mismatch",
                ),
                (lambda: cluster.submit(Archive.refuse), "full"),
                (lambda: cluster.submit(Archive.export, -1), "command_failed"),
            ):
                with pytest.raises(oarlock.OarlockError) as raised:
                    await call()
                assert raised.value.code == code, raised.value
