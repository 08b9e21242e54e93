"""SRV records are read in their order, and every failure has a cause."""

import dns.message
import dns.rcode
import pytest

from oarlock.errors import UsageError
from oarlock.host import dns_srv
from oarlock.host.dns_srv import RECORDS_MAX, find_servers
from tests.name_server import Answer, name_server, with_records
from tests.polling import PATIENCE

NAME = "_etcd._tcp.a.test"


def test_preferred_servers_come_first() -> None:
    records = ["2 0 1 late.a.test.", "1 5 2 light.a.test.", "1 9 3 heavy.a.test."]
    with name_server(with_records({NAME: records})):
        assert find_servers("etcd", "a.test") == [
            ("heavy.a.test", 3),
            ("light.a.test", 2),
            ("late.a.test", 1),
        ]
        assert find_servers("etcd", "b.test") == []
    with name_server(with_records({NAME: ["0 0 0 ."]})):
        assert find_servers("etcd", "a.test") == []


def refused(query: dns.message.Message) -> bytes:
    response = dns.message.make_response(query)
    response.set_rcode(dns.rcode.REFUSED)
    return response.to_wire()


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (refused, f"cannot look up {NAME}: .*REFUSED"),
        (with_records({NAME: ["0 0 0 a.test."]}), "names a.test:0, which is not"),
        (with_records({NAME: [r"0 0 1 a\032b.test."]}), "which is not a host"),
        (with_records({NAME: [f"0 0 {n} a." for n in range(1, RECORDS_MAX + 2)]}), "at most 100"),
    ],
)
def test_unusable_answers_are_reported(answer: Answer, why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_srv, "SECONDS", PATIENCE)
    with name_server(answer), pytest.raises(UsageError, match=why):
        find_servers("etcd", "a.test")


@pytest.mark.parametrize("reply", [b"", b"\xff" * 40])
def test_a_name_server_without_a_valid_answer_is_reported(
    reply: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dns_srv, "SECONDS", 0.2)
    with (
        name_server(lambda query: reply),
        pytest.raises(UsageError, match=f"no name server has answered for {NAME} within 0.2 s"),
    ):
        find_servers("etcd", "a.test")


def test_an_impossible_name_is_reported() -> None:
    with name_server(refused), pytest.raises(UsageError, match="cannot look up"):
        find_servers("etcd", "a" * 64)
