"""The JSON gateway answers byte for byte as etcd's does.

Both servers start empty, so even the revisions are equal. Only IDs and terms are masked.
"""

import asyncio
import http.client
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from prometheus_client.parser import text_string_to_metric_families
from websockets.sync.client import connect

from oarlock.server.processes import HOST, ProcessCluster
from tests.compat.conftest import OURS, in_memory
from tests.polling import eventually

pytestmark = pytest.mark.processes

_MASKED = re.compile(
    rb'"(cluster_id|member_id|raft_term|ID|leader|raftIndex|raftAppliedIndex|raftTerm)":"\d+"'
)
_PLACES = re.compile(rb"127\.0\.0\.1:\d+")
_SIZES = re.compile(rb'"(dbSize|dbSizeInUse)":"\d+"')
_RELEASE = re.compile(rb"\b3\.[5-9]\.\d+\b")
_NEW = re.compile(
    rb',"(storage|storageVersion|dbSizeQuota)":"[^"]*"|,"downgradeInfo":{}|,"hash_revision":"\d+"'
)
"""Matches what etcd has since 3.6: test_new_calls.py compares it."""
_REFUSED_WATCH = re.compile(rb'"watch_id":"-1",(?="created":true,"canceled":true)')
"""Matches what 3.5.1 leaves out."""
REWORDED = (3, 6)
"""Since this release, etcd's gateway has spaces in its JSON, other texts about malformed JSON, and no field
`error`. Oarlock answers like 3.5."""
_LEFT = re.compile(rb'"TTL":"9\d\d"')
"""Matches the remaining seconds of a lease of a thousand, which depend on how busy the machine is."""


class Pair:
    """Sends the same requests to etcd and Oarlock."""

    def __init__(self, release: tuple[int, ...], *clusters: ProcessCluster) -> None:
        self.reworded = release >= REWORDED
        self._ports = [cluster.members[0].client_port for cluster in clusters]
        self._tokens = [""] * len(clusters)

    def log_in(self, body: str) -> None:
        """Make all further requests as this user, or without a user if the name is ""."""
        self._tokens = [""] * len(self._ports)
        if body:
            answers = [_ask(port, "POST", "/v3/auth/authenticate", body, 0, {})[2] for port in self._ports]
            self._tokens = [re.findall(rb'"token":"([^"]+)"', answer)[0].decode() for answer in answers]

    async def are_published(self) -> bool:
        """Whether both member lists contain client URLs, which appear shortly after the first election."""
        path = "/v3/cluster/member/list"
        return all(b"clientURLs" in _ask(port, "POST", path, "{}", 0, {})[2] for port in self._ports)

    def pages(self, path: str) -> list[str]:
        """Return a page of etcd and of Oarlock, which may differ."""
        return [_ask(port, "GET", path, "", 0, {})[2].decode() for port in self._ports]

    def ask(
        self, path: str, body: str = "{}", lines: int = 0, method: str = "POST", **headers: str
    ) -> tuple[int, str, bytes]:
        """Return the status, type and body of the answer; fail if the two servers differ.

        `lines` limits how much is read of a stream that does not end."""

        def ask(port: int, token: str) -> tuple[int, str, bytes]:
            return _ask(
                port, method, path, body, lines, {"Authorization": token, **headers} if token else headers
            )

        with ThreadPoolExecutor(2) as both:
            theirs, ours = both.map(ask, self._ports, self._tokens)
        if self.reworded:
            theirs, ours = _without_wording(theirs), _without_wording(ours)
        assert ours == theirs, f"{path} {body}"
        return ours

    def talk(self, path: str, *requests: str) -> list[bytes]:
        """Return the answer to each request through one WebSocket; fail if the two servers differ."""

        def talk(port: int) -> list[bytes]:
            with connect(f"ws://{HOST}:{port}{path}") as socket:
                answers = []
                for request in requests:
                    socket.send(request)
                    answers.append(_masked(socket.recv(timeout=120, decode=False)))
                return answers

        theirs, ours = map(talk, self._ports)
        assert ours == theirs, f"{path} {requests}"
        return ours


def _without_wording(answer: tuple[int, str, bytes]) -> tuple[int, str, bytes]:
    """An answer without what only the gateway of etcd 3.6 writes in another way."""
    status, kind, data = answer
    data = data.replace(rb"\u003c", b"<").replace(rb"\u003e", b">")
    return status, kind, re.sub(rb'"error":"(?:[^"\\]|\\.)*",(?="code")', b"", data)


def _ask(
    port: int, method: str, path: str, body: str, lines: int, headers: dict[str, str]
) -> tuple[int, str, bytes]:
    connection = http.client.HTTPConnection(HOST, port, timeout=120)
    try:
        connection.request(method, path, body.encode(), {**headers, "Content-Type": "application/json"})
        answer = connection.getresponse()
        data = b"".join(answer.readline() for _ in range(lines)) if lines else answer.read()
        return answer.status, answer.headers["Content-Type"], _masked(data)
    finally:
        connection.close()


def _masked(data: bytes) -> bytes:
    data = data.replace(b", ", b",")
    for unequal in (_MASKED, _PLACES, _SIZES, _RELEASE, _NEW, _REFUSED_WATCH, _LEFT):
        data = unequal.sub(b"", data)
    return data


@pytest.fixture(scope="module")
def pair(etcd_binary: str, etcd_release: tuple[int, ...]) -> Iterator[Pair]:
    program = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
    with in_memory() as directory, ExitStack() as stack:
        clusters = []
        for cluster in (
            ProcessCluster(directory / "etcd", size=1, program=program),
            ProcessCluster(directory / "ours", size=1, program=OURS),
        ):
            stack.callback(cluster.close)
            cluster.start()
            asyncio.run(cluster.wait_ready())
            clusters.append(cluster)
        pair = Pair(etcd_release, *clusters)
        asyncio.run(eventually(pair.are_published))
        yield pair


FOO, BAR, END = "Zm9v", "YmFy", "AA=="
PUT = f'{{"key":"{FOO}","value":"{BAR}","prev_kv":true}}'


def test_every_service_answers_as_etcd_does(pair: Pair) -> None:
    """The calls run one after the other, because each answer depends on the earlier calls."""
    ask = pair.ask
    for path, body in [
        ("/v3/kv/put", PUT),
        ("/v3beta/kv/put", PUT),
        ("/v3/kv/put", '{"key":"YQ==","lease":"123"}'),
        ("/v3/kv/range", f'{{"key":"{FOO}"}}'),
        ("/v3/kv/range", '{"key":"AA==","rangeEnd":"AA==","limit":"1","sort_order":"DESCEND"}'),
        ("/v3/kv/range", '{"key":"AA==","range_end":"AA==","sortTarget":3,"keys_only":true,"revision":2}'),
        ("/v3/kv/range", '{"key":"AA==","range_end":"AA==","count_only":true,"serializable":true}'),
        ("/v3/kv/range", '{"key":"YQ==","revision":"99"}'),
        (
            "/v3/kv/txn",
            f'{{"compare":[{{"key":"{FOO}","target":"VALUE","result":"EQUAL","value":"{BAR}"}}],"success":['
            f'{{"requestPut":{PUT}}},{{"request_range":{{"key":"{FOO}"}}}},'
            f'{{"request_txn":{{"failure":[{{"request_range":{{"key":"{FOO}"}}}}],"compare":[{{"key":"YQ==",'
            '"target":"CREATE","create_revision":"7"}]}}]}',
        ),
        ("/v3/kv/txn", f'{{"success":[{{"request_put":{PUT}}},{{"request_put":{PUT}}}]}}'),
        ("/v3/kv/deleterange", f'{{"key":"{FOO}","range_end":"{END}","prev_kv":true}}'),
        ("/v3/kv/compaction", '{"revision":"3","physical":true}'),
        ("/v3/kv/compaction", '{"revision":"3"}'),
        ("/v3/kv/range", f'{{"key":"{FOO}","revision":"2"}}'),
        ("/v3/cluster/member/list", '{"linearizable":true}'),
        ("/v3/cluster/member/remove", '{"ID":"5"}'),
        ("/v3/cluster/member/promote", '{"ID":"5"}'),
        ("/v3/cluster/member/update", '{"ID":"5","peerURLs":["http://127.0.0.1:1"]}'),
        ("/v3/cluster/member/add", '{"peerURLs":["nonsense"]}'),
        ("/v3/maintenance/alarm", '{"action":"GET"}'),
        ("/v3/maintenance/status", "{}"),
        ("/v3/maintenance/defragment", ""),
        ("/v3/maintenance/transfer-leadership", '{"targetID":"3"}'),
    ]:
        ask(path, body)


def test_leases_locks_and_elections_answer_as_etcd_does(pair: Pair) -> None:
    leader = f'{{"name":"{FOO}","key":"Zm9vLzRk","rev":"%d","lease":"77"}}'
    began = int(re.findall(rb'"revision":"(\d+)"', pair.ask("/v3/kv/range", f'{{"key":"{BAR}"}}')[2])[0])
    for path, body in [
        ("/v3/lease/grant", '{"ID":77,"TTL":1000}'),
        ("/v3/lease/grant", '{"ID":77,"TTL":1000}'),
        ("/v3/lease/grant", '{"ID":78,"TTL":9000000001}'),
        ("/v3/lease/keepalive", '{"ID":77}'),
        ("/v3/lease/keepalive", '{"ID":4711}'),
        ("/v3/lock/lock", f'{{"name":"{BAR}","lease":77}}'),
        ("/v3/lock/lock", f'{{"name":"{BAR}","lease":4711}}'),
        ("/v3/lease/timetolive", '{"ID":77,"keys":true}'),
        ("/v3/kv/lease/timetolive", '{"ID":4711}'),
        ("/v3/lease/leases", "{}"),
        ("/v3/lock/unlock", '{"key":"YmFyLzRk"}'),
        ("/v3/election/leader", f'{{"name":"{FOO}"}}'),
        ("/v3/election/campaign", f'{{"name":"{FOO}","lease":77,"value":"YQ=="}}'),
        ("/v3/election/leader", f'{{"name":"{FOO}"}}'),
        ("/v3/election/proclaim", f'{{"leader":{leader % (began + 3)},"value":"Yg=="}}'),
        ("/v3/election/proclaim", f'{{"leader":{leader % 1},"value":"Yg=="}}'),
        ("/v3/election/resign", f'{{"leader":{leader % (began + 3)}}}'),
        ("/v3/election/resign", "{}"),
        ("/v3/lease/revoke", '{"ID":77}'),
        ("/v3/lease/revoke", '{"ID":77}'),
    ]:
        pair.ask(path, body)


def test_websockets_answer_as_etcds_do(pair: Pair) -> None:
    create = f'{{"create_request":{{"key":"{FOO}"}}}}'
    answers = pair.talk("/v3/watch", create, create, '{"cancel_request":{"watch_id":"1"}}')
    assert b'"canceled":true' in answers[-1]
    pair.talk("/v3/lease/keepalive", '{"ID":"4711"}', '{"ID":4712}')
    if not pair.reworded:  # that release does not answer it
        pair.talk("/v3/watch", "wrong")


def test_a_watch_is_a_line_of_json_for_each_answer(pair: Pair) -> None:
    _, _, answer = pair.ask("/v3/kv/put", PUT)
    revision = re.findall(rb'"revision":"(\d+)"', answer)[0].decode()
    pair.ask("/v3/kv/deleterange", f'{{"key":"{FOO}"}}')
    watch = f'{{"create_request":{{"key":"{FOO}","start_revision":"{revision}","prev_kv":true}}}}'
    _, _, told = pair.ask("/v3/watch", watch, lines=2)
    assert b'"type":"DELETE"' in told
    quiet = f'{{"create_request":{{"key":"{FOO}"}}}}'  # etcd may send past events before it cancels the watch
    pair.ask("/v3/watch", f'{quiet}{{"cancel_request":{{"watch_id":0}}}} {watch}', lines=4)
    pair.ask("/v3/watch", '{"create_request":{"key":"YQ==","range_end":"YQ=="}}', lines=1)
    if not pair.reworded:  # that release does not answer it
        pair.ask("/v3/watch", '{"create_request":{"key":5}}')


@pytest.mark.parametrize(
    "body",
    [
        "",
        "null",
        "[]",
        '"x"',
        "{} {}",
        f'{{"key":"{FOO}"}} x',
        '{"key":"foo bar!"}',
        '{"key":"Zm9vY=="}',
        '{"key":"Zm9vYg="}',
        '{"key":"Zm9vYg==="}',
        '{"key":"Zg=a"}',
        '{"key":"Zm\\n9v"}',
        '{"key":5}',
        '{"key":"YQ==","limit":"x"}',
        '{"key":"YQ==","limit":""}',
        '{"key":"YQ==","limit":"3.0"}',
        '{"key":"YQ==","limit":true}',
        '{"key":"YQ==","limit":{}}',
        '{"key":"YQ==","limit":99999999999999999999}',
        '{"key":"YQ==","limit":NaN}',
        '{"key":"YQ==","serializable":"true"}',
        '{"key":"YQ==","serializable":1}',
        '{"key":"YQ==","sort_order":"<BAD>"}',
        '{"key":"YQ==",}',
        '{"key" "YQ=="}',
        '{"key":"YQ==" "a":1}',
        '{"key":"YQ=="',
        "{'key':1}",
    ],
)
def test_malformed_requests_are_refused_as_by_etcd(pair: Pair, body: str) -> None:
    if pair.reworded:
        pytest.skip("this release has other texts")
    pair.ask("/v3/kv/range", body)


def test_methods_paths_and_headers_are_handled_as_by_etcd(pair: Pair) -> None:
    pair.ask("/nothing")
    if not pair.reworded:
        pair.ask("/v3/nothing")
        pair.ask("/v3/kv/range/")
        pair.ask("/v3/kv/range", method="GET")
        pair.ask("/v3/kv/range", method="PUT")
        pair.ask("/v3/kv/range", method="OPTIONS")
    for page in ("/version", "/health", "/health?serializable=true"):
        pair.ask(page, method="GET")
        pair.ask(page, method="POST")
    request = f'{{"key":"{FOO}"}}'
    pair.ask("/v3/kv/range", request, **{"Grpc-Timeout": "5x"})
    pair.ask("/v3/kv/range", request, **{"Grpc-Timeout": "5S"})


def test_request_sizes_have_etcds_limits(pair: Pair) -> None:
    for size in (1_500_000, 1_600_000, 2_200_000):
        value = "A" * (size // 3 * 4)
        pair.ask("/v3/kv/put", f'{{"key":"{FOO}","value":"{value}"}}')
    pair.ask("/v3/kv/range", f'{{"key":"{FOO}"}}')


def test_metrics_of_etcds_names_have_etcds_types_and_labels(pair: Pair) -> None:
    """etcd's dashboards depend on it. Metrics about peers are left out: a single etcd has none."""
    pair.ask("/v3/kv/put", PUT)
    theirs, ours = (
        {
            family.name: (family.type, {frozenset(sample.labels) for sample in family.samples})
            for family in text_string_to_metric_families(page)
        }
        for page in pair.pages("/metrics")
    )
    newer = "etcd_disk_wal_write_duration_seconds"  # etcd has it since 3.5.14
    apart = ("oarlock_", "etcd_network_peer", "etcd_network_active", *({newer} - theirs.keys()))
    shared = {name: what for name, what in ours.items() if what[1] and not name.startswith(apart)}
    assert len(shared) > 20
    assert shared == {name: theirs.get(name) for name in shared}


def test_the_authorization_header_identifies_the_user(pair: Pair) -> None:
    root, guest = '{"name":"root","password":"r"}', '{"name":"guest","password":"g"}'
    read = f'{{"key":"{FOO}","serializable":true}}'
    for path, body in [
        ("status", ""),
        ("authenticate", root),
        ("enable", ""),
        ("user/add", root),
        ("user/add", root),
        ("user/add", guest),
        ("role/add", '{"name":"<reader>"}'),
        (
            "role/grant",
            f'{{"name":"<reader>","perm":{{"permType":"READ","key":"{FOO}","range_end":"AA=="}}}}',
        ),
        ("role/get", '{"role":"<reader>"}'),
        ("role/list", ""),
        ("user/grant", '{"user":"guest","role":"<reader>"}'),
        ("user/grant", '{"user":"root","role":"root"}'),
        ("user/get", '{"name":"guest"}'),
        ("user/list", ""),
        ("enable", ""),
        ("authenticate", '{"name":"guest","password":"wrong"}'),
    ]:
        pair.ask(f"/v3/auth/{path}", body)
    pair.ask("/v3/kv/range", read)
    pair.ask("/v3/kv/range", read, Authorization="wrong")
    pair.log_in(guest)
    pair.ask("/v3/kv/range", read)
    pair.ask("/v3/kv/put", PUT)
    pair.ask("/v3/watch", '{"create_request":{"key":"YQ=="}}', lines=1)
    pair.ask("/v3/auth/user/list", "")
    pair.log_in(root)
    pair.ask("/v3/kv/put", PUT)
    pair.ask("/v3/auth/disable", "")
    pair.log_in("")
    pair.ask("/v3/kv/range", read)
