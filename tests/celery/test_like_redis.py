"""Settings and spellings act alike on Redis and on Oarlock, unless the manual lists the difference."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import pytest
import redis
from celery.app.task import Context

from tests.celery.conftest import Shop
from tests.celery.test_delivery import Names, argument, worker
from tests.polling import insist

pytestmark = pytest.mark.peers

REFERENCE = Path(__file__).parents[2] / "docs/reference/celery.md"
LARGE = "x" * 2_100_000
TOMORROW = datetime.now(UTC) + timedelta(days=1)

Scenario = Callable[[Shop], object]


class Case(NamedTuple):
    """A scenario, and its outcome on Redis. If that on Oarlock differs, `row` begins a row of the manual."""

    scenario: Scenario
    settings: dict[str, Any]
    on_redis: object
    on_oarlock: object = None
    row: str | None = None


def sending(*options: dict[str, Any], queue: str = "celery", value: object = None) -> Scenario:
    """Send a task with each set of options, and return the numbers of those that a queue offers, in order."""

    def scenario(shop: Shop) -> object:
        with shop.app.connection_for_read() as connection:
            source = shop.app.amqp.queues[queue](connection.default_channel)
            source.declare()
            for number, each in enumerate(options):
                shop.app.send_task("note", [number, value], ignore_result=True, **each)
            return list(map(argument, iter(lambda: source.get(no_ack=True, accept=None), None)))

    return scenario


def priorities(*values: object) -> Scenario:
    return sending(*({"priority": each} for each in values))


def two_queues(strategy: str, **priorities: int) -> Scenario:
    def scenario(shop: Shop) -> object:
        shop.app.conf.broker_transport_options["queue_order_strategy"] = strategy
        for name in "azaz":
            shop.note.apply_async([name], queue=name, priority=priorities.get(name), ignore_result=True)
        with worker(shop, "z", "a", prefetch=4) as messages:
            return "".join(argument(next(messages)) for _ in range(4))

    return scenario


def requeueing(shop: Shop) -> object:
    for number in range(2):
        shop.note.apply_async([number], ignore_result=True)
    with worker(shop, "celery") as messages:
        next(messages).requeue()
        second = next(messages)
        second.ack()
        last = next(messages)
        return argument(second), argument(last), last.delivery_info["redelivered"]


def storing(task_id: object = "id", result: object = 1, args: object = None, read: str = "id") -> Scenario:
    def scenario(shop: Shop) -> object:
        shop.app.backend.mark_as_done(task_id, result, Context(args=args))
        meta = shop.app.backend.get_task_meta(read)
        return meta["status"], meta["result"] == result, meta.get("args") == args

    return scenario


def reading_many(shop: Shop) -> object:
    backend = shop.app.backend
    backend.mark_as_done("one", 1)
    values = backend.mget([backend.get_key_for_task(each) for each in ("unknown", "one")])
    return [each and backend.decode_result(each)["result"] for each in values]


STORED = "SUCCESS", True, True
EXTENDED = {"result_extended": True}
NOWHERE = {"exchange": "topics", "routing_key": "post"}
CASES = {
    "an enum": Case(sending({"queue": Names.POST}, queue="post"), {}, [0]),
    "an enum in a route": Case(sending({}, queue="post"), {"task_routes": {"*": {"queue": Names.POST}}}, [0]),
    "an unusual name": Case(sending({"queue": "почта: {a} b/c"}, queue="почта: {a} b/c"), {}, [0]),
    "a route without a queue": Case(
        sending({}), {"task_routes": {"*": {"exchange": "celery", "routing_key": "celery"}}}, [0]
    ),
    "a topic without a queue": Case(
        sending({}, queue="mail"),
        {"task_routes": {"*": NOWHERE | {"routing_key": "mail.eu"}}},
        [],
        [0],
        "a route to a topic",
    ),
    "a route to nowhere": Case(
        sending({}, queue="mail"), {"task_routes": {"*": NOWHERE}}, [], "UsageError", "a task that matches no"
    ),
    "compression": Case(sending({"compression": "gzip"}), {}, [0]),
    "a transient task": Case(sending({}), {"task_default_delivery_mode": "transient"}, [0]),
    "priorities": Case(priorities(9, 0, 3), {}, [1, 2, 0]),
    "spellings of priorities": Case(priorities("9", 3.0, "high", None), {}, [2, 3, 1, 0]),
    "a maximum priority": Case(priorities(9, 0), {"task_queue_max_priority": 10}, [1, 0]),
    "close priorities": Case(priorities(4, 3), {}, [0, 1], [1, 0], "the first priority"),
    "extreme priorities": Case(
        priorities(99, 9, 0, -1), {}, [2, 3, 0, 1], [3, 2, 1, 0], "the first priority"
    ),
    "queues by priority": Case(two_queues("priority"), {}, "zzaa"),
    "sorted queues": Case(two_queues("sorted"), {}, "aazz"),
    "both priorities": Case(two_queues("priority", z=9), {}, "aazz", "zzaa", "a task's priority"),
    "a requeued task": Case(requeueing, {}, (1, 0, True)),
    "a short countdown": Case(sending({"countdown": 20}), {}, [0]),
    "a long countdown": Case(sending({"eta": TOMORROW}), {}, [0], [], "a countdown"),
    "a naive eta": Case(sending({"eta": TOMORROW.replace(tzinfo=None)}), {}, [0], [], "a countdown"),
    "a large task": Case(sending({}, value=LARGE), {}, [0], "UsageError", "a task or a result"),
    "mget": Case(reading_many, {}, [None, 1]),
    "an enum as an ID": Case(storing(Names.POST, read="post"), {}, STORED),
    "a UUID as an ID": Case(storing(UUID(int=1), read=str(UUID(int=1))), {}, STORED),
    **{
        f"result_expires = {each!r}": Case(storing(), {"result_expires": each}, STORED)
        for each in ("3600", 3600.5, timedelta(days=3650), 0, "0", None)
    },
    "an extended result": Case(storing(args=[1]), EXTENDED, STORED),
    "large arguments": Case(
        storing(args=[LARGE]), EXTENDED, STORED, ("SUCCESS", True, False), "the children"
    ),
    "a large result": Case(storing(result=LARGE), {}, STORED, "EncodeError", "a task or a result"),
}


@pytest.fixture(scope="module")
def redis_socket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    if not shutil.which("redis-server"):
        pytest.skip("redis-server is not installed")
    path = tmp_path_factory.mktemp("redis") / "socket"
    command = ["redis-server", "--port", "0", "--unixsocket", path, "--save", ""]

    def is_ready() -> None:
        with suppress(redis.ConnectionError), redis.Redis(unix_socket_path=str(path)) as client:
            client.ping()
            return
        raise AssertionError("Redis does not respond")

    with subprocess.Popen(command, cwd=path.parent, stdout=subprocess.DEVNULL) as server:
        try:
            insist(is_ready)
            yield path
        finally:
            server.kill()


def outcome(case: Case, directory: Path, **settings: Any) -> object:
    with closing(Shop(directory, **case.settings, **settings)) as shop:
        try:
            return case.scenario(shop)
        except Exception as error:
            return type(error).__name__


@pytest.mark.sampled(9)
@pytest.mark.filterwarnings("ignore::kombu.transport.virtual.base.UndeliverableWarning")
@pytest.mark.parametrize("name", CASES)
def test_oarlock_does_what_redis_does_or_the_manual_lists_the_difference(
    name: str, redis_socket: Path, oarlock_member: Any, tmp_path: Path
) -> None:
    case, url = CASES[name], f"redis+socket://{redis_socket}"
    theirs = outcome(case, tmp_path, broker_url=url, broker_transport=None, result_backend=url)
    assert theirs == case.on_redis
    assert outcome(case, tmp_path) == (case.on_oarlock if case.row else theirs)
    if case.row:
        assert f"\n| {case.row}" in REFERENCE.read_text().partition("## What differs")[2]
