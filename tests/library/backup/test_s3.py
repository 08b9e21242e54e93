"""s3fs tells an empty bucket from a missing one. The store is a stub on loopback."""

import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import pytest
import s3fs

from oarlock.library.backup.places import place_at

pytestmark = pytest.mark.slow

BUCKETS = {"shop": 200, "limited": 403}
"""The answers to `HeadBucket`. The key of the second bucket may only list a prefix."""


class EmptyBuckets(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.bucket in BUCKETS:
            self.answer(200, b"<ListBucketResult><KeyCount>0</KeyCount></ListBucketResult>")
        else:
            self.answer(404, b"<Error><Code>NoSuchBucket</Code><Message>No.</Message></Error>")

    def do_HEAD(self):
        self.answer(BUCKETS.get(self.path.strip("/"), 404))

    @property
    def bucket(self):
        return urlsplit(self.path).path.split("/")[1]

    def answer(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture(autouse=True)
def store(monkeypatch):
    def find_nothing(system, path, **options):
        raise FileNotFoundError(path)

    # s3fs 2024.6 and 2025.9 answer like this for an empty bucket.
    monkeypatch.setattr(s3fs.S3FileSystem, "info", find_nothing)
    for name in [each for each in os.environ if each.startswith("AWS_") or each.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyBuckets) as server:
        for name, value in {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}",
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "dummy",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        }.items():
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield
        server.shutdown()


def names_at(url):
    place = place_at(url)
    try:
        return place.names()
    finally:
        place.close()


@pytest.mark.parametrize("url", ["s3://shop", "s3://shop/notes", "s3://limited/notes"])
def test_an_empty_bucket_has_no_backups(url):
    assert names_at(url) == []


@pytest.mark.parametrize("url", ["s3://shpo", "s3://shpo/notes"])
def test_a_mistyped_bucket_does_not_look_empty(url):
    with pytest.raises(FileNotFoundError, match="there is no bucket shpo"):
        names_at(url)
