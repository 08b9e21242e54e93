"""A small DNS server on this machine, which look-ups in the test's process use instead of the system's."""

import socket
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

import dns.message
import dns.rcode
import dns.resolver
import dns.rrset
import pytest

Answer = Callable[[dns.message.Message], bytes]


@contextmanager
def name_server(answer: Answer) -> Iterator[None]:
    """Answer every query with these bytes, or not at all if there are none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server, pytest.MonkeyPatch.context() as patch:
        server.bind(("127.0.0.1", 0))
        resolver = dns.resolver.Resolver(configure=False)
        resolver.nameservers, resolver.port = ["127.0.0.1"], server.getsockname()[1]
        patch.setattr(dns.resolver, "default_resolver", resolver)

        def serve() -> None:
            while data := server.recvfrom(4096):
                if data[0] == b"end":
                    return
                if reply := answer(dns.message.from_wire(data[0])):
                    server.sendto(reply, data[1])

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            server.sendto(b"end", server.getsockname())
            thread.join()


def with_records(records: Mapping[str, Sequence[str]]) -> Answer:
    """Answer with SRV records like "0 0 2380 localhost.", by the name of the service."""

    def answer(query: dns.message.Message) -> bytes:
        response = dns.message.make_response(query)
        name = query.question[0].name
        if found := records.get(name.to_text(omit_final_dot=True)):
            response.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *found))
        else:
            response.set_rcode(dns.rcode.NXDOMAIN)
        return response.to_wire()

    return answer
