"""`--discovery-srv` needs only one of its two look-ups."""

import click
import dns.message
import dns.rcode
import pytest

from oarlock.cli.etcd.discovery import discover
from tests.name_server import Answer, name_server, with_records


def only(service: str) -> Answer:
    """Know one service, and refuse other names, as a name server without an upstream does."""
    name = f"_{service}._tcp.example.test"

    def answer(query: dns.message.Message) -> bytes:
        if query.question[0].name.to_text(omit_final_dot=True) == name:
            return with_records({name: ["0 0 2379 localhost."]})(query)
        response = dns.message.make_response(query)
        response.set_rcode(dns.rcode.REFUSED)
        return response.to_wire()

    return answer


@pytest.mark.parametrize(("service", "scheme"), [("etcd-client", "http"), ("etcd-client-ssl", "https")])
def test_one_look_up_is_enough(service: str, scheme: str) -> None:
    with name_server(only(service)):
        assert discover.__wrapped__("example.test", "", True) == (f"{scheme}://localhost:2379",)


def test_a_failed_look_up_is_reported_if_no_server_can_be_used() -> None:
    with name_server(only("etcd-client")), pytest.raises(click.ClickException, match="cannot look up"):
        discover.__wrapped__("example.test", "", False)
