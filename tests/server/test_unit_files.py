"""Unit files written for etcd start a member, and so does ours.

The tests do with the settings in a unit file what systemd does, but in a temporary directory.
"""

import configparser
import os
import resource
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation, http_get
from tests.polling import PATIENCE
from tests.test_docs import ROOT

pytestmark = pytest.mark.processes

ETCDS = {
    "Type": "notify",
    "Environment": "ETCD_DATA_DIR=/var/lib/etcd ETCD_NAME=%m",
    "ExecStart": "/usr/bin/etcd",
    "LimitNOFILE": "40000",
}
"""How contrib/systemd/etcd.service of etcd 3.5 and 3.6 starts it."""
DEBIANS = {
    "Type": "notify",
    "Environment": "DAEMON_ARGS= ETCD_NAME=%H ETCD_DATA_DIR=/var/lib/etcd/default",
    "EnvironmentFile": "-/etc/default/%p",
    "ExecStart": "/usr/bin/etcd $DAEMON_ARGS",
    "LimitNOFILE": "65536",
}
"""How etcd.service of Debian's package etcd-server 3.4 starts it."""
SPECIFIERS = {"%m": "0123abcd", "%H": "host.example", "%l": "host", "%p": "etcd", "%S": "/var/lib"}


def our_unit(name: str = "oarlock") -> dict[str, str]:
    unit = configparser.ConfigParser(interpolation=None)
    unit.optionxform = str
    unit.read(ROOT / f"deploy/{name}.service")
    return dict(unit["Service"])


def start(service: Mapping[str, str], root: Path, notify: str, drop_in: str = "") -> subprocess.Popen[str]:
    """Start the service like systemd, with the paths in the unit below `root`.

    Args:
        drop_in: The variables that the operator adds to the unit.
    """

    def setting(name: str) -> str:
        text = service.get(name, "")
        for specifier, value in SPECIFIERS.items():
            text = text.replace(specifier, value)
        return text.replace("/var/", f"{root}/var/").replace("/etc/", f"{root}/etc/")

    file = Path(setting("EnvironmentFile").removeprefix("-"))
    assignments = [*setting("Environment").split(), *drop_in.split()]
    assignments += shlex.split(file.read_text(), comments=True) if file.is_file() else []
    variables = dict(each.split("=", 1) for each in assignments)
    if "WatchdogSec" in service:
        variables["WATCHDOG_USEC"] = f"{service['WatchdogSec']}000000"
    program, *words = setting("ExecStart").split()
    arguments = [part for word in words for part in (variables[word[1:]] if word[0] == "$" else word).split()]
    if Path(program).name == "etcd":
        arguments.insert(0, "serve")
    files = min(int(service["LimitNOFILE"]), resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    return subprocess.Popen(
        ["sh", "-c", f'ulimit -n {files}; exec "$@"', "sh", sys.executable, "-m", "oarlock.cli", *arguments],
        cwd="/",
        env={"PATH": os.defpath, "LANG": "C.UTF-8", "NOTIFY_SOCKET": notify, **variables},
        stdin=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )


@pytest.mark.parametrize("unit", ["etcd's", "Debian's", "ours"])
async def test_systemd_learns_when_a_member_serves(tmp_path: Path, unit: str) -> None:
    ports = PortReservation()
    port = ports.take()
    urls = {"listen-client": port, "advertise-client": port, "listen-peer": ports.take()}
    flags = {f"{name}-urls": f"http://{HOST}:{port}" for name, port in urls.items()}
    variables = "\n".join(f"ETCD_{name.upper().replace('-', '_')}={url}" for name, url in flags.items())
    data = tmp_path / "var/lib"
    data.mkdir(parents=True)
    (tmp_path / "etc/default").mkdir(parents=True)
    notify = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(notify)
        systemd.settimeout(PATIENCE)
        if unit == "etcd's":
            service, data = ETCDS, data / "etcd"
            process = start(service, tmp_path, notify, drop_in=variables)
        elif unit == "Debian's":
            service, data = DEBIANS, data / "etcd/default"
            text = f'# Addresses\n{variables}\nDAEMON_ARGS="--snapshot-count 5000 --max-txn-ops=200"\n'
            (tmp_path / "etc/default/etcd").write_text(text)
            process = start(service, tmp_path, notify)
        else:
            service, data = our_unit(), data / "oarlock"
            settings = "".join(f'{name} = "{url}"\n' for name, url in flags.items())
            (tmp_path / "etc/oarlock.toml").write_text(settings)
            process = start(service, tmp_path, notify)
        with process:
            try:
                assert service["Type"] == "notify"
                while (message := systemd.recv(100)).startswith(b"EXTEND_TIMEOUT_USEC="):
                    pass
                assert message == b"READY=1"
                assert await http_get(port, "/health") == (200, b'{"health":"true","reason":""}')
                assert list(data.iterdir())
                process.send_signal(signal.SIGTERM)
                while (message := systemd.recv(100)) == b"WATCHDOG=1":
                    assert "WatchdogSec" in service
                assert message == b"STOPPING=1"
                assert process.stderr is not None
                assert "has no effect" not in process.stderr.read()
                assert process.wait(PATIENCE) == 0
            finally:
                process.kill()
                ports.close()
