import os
import socket
import uuid

import pytest

from oarlock.host.supervisor import Supervisor


@pytest.fixture(params=["path", "abstract"])
def listening(request, tmp_path):
    """A stand-in for systemd's socket, whose name is in NOTIFY_SOCKET."""
    name = str(tmp_path / "notify") if request.param == "path" else f"@oarlock-{uuid.uuid4()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(name.replace("@", "\0"))
        listener.settimeout(10)
        yield listener, name


def test_a_slow_start_requests_more_time_until_it_is_ready(listening):
    listener, name = listening
    environment = {"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "3000000", "HOME": "/"}
    with Supervisor(environment) as supervisor:
        assert listener.recv(100) == b"EXTEND_TIMEOUT_USEC=60000000"
        supervisor.ready()
        supervisor.alive()
        supervisor.stopping()
        supervisor.ready()  # ignored, because the service is already stopping
    assert [listener.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"STOPPING=1"]
    listener.setblocking(False)
    with pytest.raises(BlockingIOError):
        listener.recv(100)
    assert supervisor.alive_seconds == 1.5
    assert environment == {"HOME": "/"}, "children must not send messages for the service"


@pytest.mark.parametrize("name", ["", "/nowhere/notify", "vsock:2:1234", "a\0b", "x" * 200])
def test_a_service_works_without_a_supervisor(name):
    with Supervisor({"NOTIFY_SOCKET": name}) as supervisor:
        supervisor.ready()
        supervisor.stopping()


def test_the_watchdog_settings_of_another_process_are_ignored():
    watched = {"NOTIFY_SOCKET": "/nowhere", "WATCHDOG_USEC": "2000000"}
    assert Supervisor({**watched, "WATCHDOG_PID": str(os.getpid())}).alive_seconds == 1
    assert Supervisor({**watched, "WATCHDOG_PID": "1"}).alive_seconds == 0
    assert Supervisor({**watched, "WATCHDOG_USEC": "soon"}).alive_seconds == 0
