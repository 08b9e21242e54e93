"""Large requests of one connection wait for each other."""

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.receive_budget import ReceiveBudget
from tests.rpc.http2.pump import REQUEST_BLOCK, OurServer, everything, parse


def windows(server: OurServer) -> list[tuple[int, int]]:
    """Return the streams whose windows were opened, and by how much."""
    said = parse(everything(server.connection))
    assert {kind for kind, *_ in said} <= {frames.WINDOW_UPDATE}
    return [(stream_id, int.from_bytes(payload, "big")) for *_, stream_id, payload in said]


def test_requests_are_admitted_in_order_when_they_fit_completely() -> None:
    server = OurServer()
    server.greet()
    server.feed(b"".join(frames.headers(id, REQUEST_BLOCK, end_stream=False) for id in (1, 3, 5, 7, 9)))
    first, second, third, fourth, fifth = server.accepted
    receive_budget = ReceiveBudget(100, server.connection.output)
    for stream, size in ((first, 60), (second, 60), (third, 10), (fourth, 500), (fifth, 1)):
        receive_budget.enter(stream, size)
    assert windows(server) == [(1, 60)]
    assert first.recv_used == -60
    receive_budget.leave(first)
    receive_budget.leave(first)
    assert windows(server) == [(3, 60), (5, 10)]
    receive_budget.leave(second)
    assert windows(server) == [], "a request that is larger than the limit waits until no other is open"
    receive_budget.leave(third)
    assert windows(server) == [(7, 500)]
    receive_budget.leave(fifth)  # its client has cancelled it
    receive_budget.leave(fourth)
    assert windows(server) == []
    assert receive_budget.waiting == {}
