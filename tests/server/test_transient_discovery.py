"""A member that DNS does not help yet ends with a code after which its supervisor starts it again."""

import dns.message
import dns.rcode
import pytest

from oarlock.errors import UsageError
from oarlock.host import dns_srv
from oarlock.server.discovery import with_members
from oarlock.server.transient_errors import is_transient
from tests.name_server import Answer, name_server, with_records
from tests.server.place import Place

SERVICE = "_etcd-server._tcp.cluster.test"


def failure(query: dns.message.Message) -> bytes:
    response = dns.message.make_response(query)
    response.set_rcode(dns.rcode.SERVFAIL)
    return response.to_wire()


@pytest.mark.parametrize(
    "answer",
    [lambda _: b"", failure, with_records({}), with_records({SERVICE: ["0 0 1 localhost."]})],
    ids=["no answer", "failure", "no records", "only other members"],
)
async def test_dns_may_know_more_later(place: Place, monkeypatch: pytest.MonkeyPatch, answer: Answer) -> None:
    monkeypatch.setattr(dns_srv, "SECONDS", 0.2)
    with name_server(answer), pytest.raises(UsageError) as raised:
        await with_members(place.settings("a", "--discovery-srv=cluster.test"))
    assert is_transient(raised.value)
