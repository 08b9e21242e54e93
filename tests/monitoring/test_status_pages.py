"""Pages with a member's state are fetched in bounded time."""

import socket
import threading
from typing import Any

from oarlock.monitoring.status_pages import fetch_page
from tests.polling import PATIENCE


def answered_with(*parts: bytes, forever: bytes = b"") -> Any:
    """Fetch a page from a server that sends these parts, and the last one again and again."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            with server.accept()[0] as connection:
                connection.recv(4096)
                connection.sendall(b"".join(parts))
                gone = threading.Event()
                while forever and not gone.wait(0.02):
                    try:
                        connection.sendall(forever)
                    except OSError:
                        gone.set()

        thread = threading.Thread(target=serve)
        thread.start()
        url = f"http://127.0.0.1:{server.getsockname()[1]}/status"
        answer = fetch_page(url, dict[str, int], 0.5 if forever else PATIENCE, None)
        thread.join()
        return answer


def test_a_page_is_parsed() -> None:
    assert answered_with(b"HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\n", b'{"a": 1}') == {"a": 1}


def test_a_page_that_is_cut_off_is_told_from_one_that_is_wrong() -> None:
    assert "IncompleteRead" in answered_with(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n", b'{"a": 1}')


def test_a_page_without_an_end_is_given_up() -> None:
    head = b"HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\n"
    assert answered_with(head, forever=b" ") == "timed out"


def test_a_host_that_the_server_does_not_permit_is_named_as_the_cause() -> None:
    assert "--host-whitelist" in answered_with(
        b"HTTP/1.1 421 Misdirected Request\r\ncontent-length: 0\r\n\r\n"
    )
