"""Requests over HTTP/2 that are not gRPC."""

import re

import h2.events
import pytest

from oarlock.rpc.grpc import Server
from oarlock.rpc.http2.exchange import Exchange
from tests.rpc.http2.pump import everything, h2_client

Headers = dict[str, str]


def ask(size: int, **headers: str) -> tuple[list[Headers], list[Exchange]]:
    """Announce a body, and send it unless it is refused. Return the answers and what the handler got."""
    handled: list[Exchange] = []

    def answer(exchange: Exchange) -> None:
        handled.append(exchange)
        exchange.respond(200, (), b"thanks")

    server = Server(max_message_bytes=1000)
    server.http = answer
    connection, client = server._listener.new_connection(), h2_client()
    names = {":method": "POST", ":scheme": "http", ":path": "/v3/kv/put", ":authority": "x"}
    client.send_headers(1, [*names.items(), ("content-length", str(size)), *headers.items()])
    connection.receive_data(client.data_to_send())
    answers = client.receive_data(everything(connection))
    if not any(isinstance(event, h2.events.ResponseReceived) for event in answers):
        client.send_data(1, bytes(size), end_stream=True)
        connection.receive_data(client.data_to_send())
        answers += client.receive_data(everything(connection))
    kinds = (h2.events.InformationalResponseReceived, h2.events.ResponseReceived)
    return [dict(event.headers) for event in answers if isinstance(event, kinds)], handled


def test_a_client_that_expects_100_continue_gets_it() -> None:
    answers, handled = ask(10, expect="100-continue")
    assert [answer[":status"] for answer in answers] == ["100", "200"]
    assert handled[0].body == bytes(10)


@pytest.mark.parametrize(
    ("size", "expected", "status"), [(10_000, "100-continue", "413"), (10, "a miracle", "417")]
)
def test_a_bad_request_that_expects_100_continue_is_refused_before_its_body(
    size: int, expected: str, status: str
) -> None:
    answers, handled = ask(size, expect=expected)
    assert [answer[":status"] for answer in answers] == [status]
    assert not handled


def test_answers_have_a_date_header() -> None:
    answers, _ = ask(10)
    assert re.fullmatch(r"\w{3}, \d\d \w{3} \d{4} \d\d:\d\d:\d\d GMT", answers[0]["date"])


def test_the_body_of_a_refused_request_takes_no_room_from_others() -> None:
    connection, client = Server()._listener.new_connection(), h2_client(INITIAL_WINDOW_SIZE=0)
    names = {":method": "POST", ":scheme": "http", ":path": "/v3/kv/put", ":authority": "x"}
    client.send_headers(1, [*names.items(), ("content-length", "1000000"), ("expect", "a miracle")])
    for _ in range(3):
        client.send_data(1, bytes(1000))
    connection.receive_data(client.data_to_send())
    assert connection.streams, "the client has not read the answer yet"
    assert connection.receive_budget._taken == 0
