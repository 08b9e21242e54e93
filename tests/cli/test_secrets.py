"""A token that is given in the wrong place is not repeated, by the command line or by the library."""

import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import oarlock
import oarlock.client
from oarlock.celery.clusters import file_in
from oarlock.errors import UsageError
from oarlock.host.redaction import without_passwords, without_secrets
from oarlock.library.remote.settings import find_endpoints
from tests.cli.conftest import Oarlock
from tests.unused import unused_address

pytestmark = pytest.mark.slow

PART = "5ec7e7"
TOKEN = PART * 10
ADDRESS = unused_address()
URLS = [
    f"https://{TOKEN}@{ADDRESS}",
    f"https://{TOKEN}@127.0.0.1",
    f"https://ann:{PART}/{PART}@{ADDRESS}",
    f"{TOKEN}@{ADDRESS}",
    f"https://{ADDRESS}?token={TOKEN}",
    f"https://{ADDRESS}/{TOKEN}",
]
CONTENT = f'endpoints = ["https://{ADDRESS}"]\ntoken = "{PART * 3}"\n'


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def replica(**arguments: object) -> object:
    origin = {} if "join" in arguments else {"initial_cluster": f"a=http://{ADDRESS}"}
    return oarlock.Replica(oarlock.StateMachine(), name="a", data_dir="data", **origin | arguments)


def check_refusal(call: Callable[[str], object], given: str) -> None:
    with pytest.raises(UsageError) as raised:
        call(given)
    assert PART not in "".join(traceback.format_exception(raised.value)), given


CALLS: dict[str, Callable[[str], object]] = {
    "connect": oarlock.connect,
    "connect with a list": lambda url: oarlock.connect([f"https://{ADDRESS}", url]),
    "connect with a path": lambda url: oarlock.connect(Path(url)),
    "etcd client": oarlock.client.Client,
    "etcd client with a list": lambda url: oarlock.client.Client([ADDRESS, url]),
    "initial_cluster": lambda url: replica(initial_cluster={"a": url}),
    "initial_cluster without a name": lambda url: replica(initial_cluster=url),
    "initial_cluster with a name twice": lambda url: replica(initial_cluster=f"a={url},a={url}"),
    "join": lambda url: replica(join=[url], peer_url=f"http://{ADDRESS}"),
    "serve": lambda url: replica(serve=url),
    "monitor": lambda url: replica(monitor=url),
    "Celery": file_in,
}


@pytest.mark.parametrize("name", CALLS)
def test_the_library_repeats_no_token_in_a_url(name: str) -> None:
    for url in URLS:
        check_refusal(CALLS[name], url)


def test_the_library_repeats_no_token_and_no_file_content_in_place_of_an_address_or_a_path() -> None:
    for given in (TOKEN, f"https://{TOKEN}", CONTENT):
        check_refusal(CALLS["connect with a list"], given)
    for call in (
        oarlock.connect,
        file_in,
        lambda token: oarlock.connect([f"http://{ADDRESS}"], token_file=token),
    ):
        check_refusal(call, TOKEN)


@pytest.mark.parametrize(
    "line",
    [
        "get key --endpoints {}",
        "get key --debug --endpoints {address},{}",
        "endpoint status --endpoints {}",
        "endpoint health --endpoints {}",
        "defrag --endpoints {}",
        "doctor --endpoints {}",
        "bench put --endpoints {}",
        "make-mirror {} --endpoints {address}",
        "serve --listen-client-urls {}",
        "serve --initial-cluster {}",
        "serve --initial-cluster a={}",
        "serve --join {}",
        "serve {}",
        "replica list --endpoints {}",
        "replica list --config {}",
        "replica list {}",
        "replica status --config {}",
        "replica init cluster a={}",
    ],
)
def test_the_command_line_repeats_no_token_in_a_url(
    line: str, oarlock: Oarlock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)  # --debug would affect later tests.
    # Where no URL is expected, only a scheme tells that a word is one.
    for url in URLS[:3] if line in ("serve {}", "replica list {}") else URLS:
        code, output, errors = oarlock(*line.format(url, address=ADDRESS).split())
        assert code != 0
        assert PART not in output + errors


@pytest.mark.parametrize(
    ("given", "shown"),
    [
        ("https://token@db.example:7101", "https://***@db.example:7101"),
        ("http://db.example:7101/v3?key=1", "http://db.example:7101/v3?***"),
        (
            "htp://a-very-long-name-without-any-digits.example",
            "htp://a-very-long-name-without-any-digits.example",
        ),
    ],
)
def test_the_rest_of_a_url_stays_readable(given: str, shown: str) -> None:
    assert without_secrets(given) == shown


def test_the_search_for_a_token_leaves_an_iterator_of_endpoints_usable() -> None:
    urls: Any = iter([None, "http://127.0.0.1:7101"])
    assert [each.port for each in find_endpoints(urls).given] == [7101]


@pytest.mark.parametrize(
    ("given", "shown"),
    [
        ('{"site":"https://a.example","by":"ann@b"}', '{"site":"https://a.example","by":"ann@b"}'),
        ("https://a:1,https://token@b:2", "https://a:1,https://***@b:2"),
    ],
)
def test_a_mask_stays_within_its_url(given: str, shown: str) -> None:
    assert without_passwords(given) == shown
