"""URLs of Unix sockets are read as etcd does, and only abandoned sockets are replaced."""

import os
from pathlib import Path

import pytest

from oarlock.host.unix_sockets import bind_socket, remove_socket, server_name, socket_path


def test_all_forms_of_etcds_urls_name_a_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    here = os.getcwd()
    for url, path in {
        "unix:///run/a.sock": "/run/a.sock",
        "unixs:/run/a%20b": "/run/a b",
        "unix://localhost:2379": f"{here}/localhost:2379",
        "unix:a.sock": f"{here}/a.sock",
        "http://localhost:2379": "",
        "localhost:2379": "",
        "unix://": "",
        "unix:///": "",
        "unix:///a%00": "",
    }.items():
        assert socket_path(url) == path
    assert server_name("/run/localhost:2379") == "localhost"


def test_only_a_socket_on_which_nobody_listens_is_replaced(tmp_path: Path) -> None:
    path = str(tmp_path / "a.sock")
    with bind_socket(path) as first:
        first.listen()
        with pytest.raises(OSError, match="Address already in use"):
            bind_socket(path)
    with bind_socket(path):
        remove_socket(path, os.stat(path).st_ino + 1)
        assert os.path.exists(path)
        remove_socket(path, os.stat(path).st_ino)
        assert not os.path.exists(path)
    Path(path).write_text("precious")
    with pytest.raises(OSError, match="Address already in use"):
        bind_socket(path)
    assert Path(path).read_text() == "precious"
