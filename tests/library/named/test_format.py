"""The methods of named structures are a stored format: logs and clients of earlier releases use them."""
# ruff: noqa: E501

import inspect
from annotationlib import Format

from oarlock.library.named.state.structures import Structures
from oarlock.machine.declare import commands_of, level_of, queries_of
from oarlock.machine.levels import LEVEL, RELEASES

RELEASED_LEVEL = 5
"""The feature level of the latest release, whose methods are listed here."""
COMMANDS = """
budget(name: str, kind: str, total_bytes: int | None) -> None
channel_broadcast(name: str, message: bytes) -> int
consumer_close(consumer: int, refund: bool) -> None
consumer_open(worker: str, ttl: float) -> int
consumer_renew(consumer: int) -> bool
consumer_subscribe(consumer: int, name: str) -> int | None
consumer_take(queues: list[str], consumer: int, serial: int, count: int, attempts: int | None, done: list[tuple[str, int, int]], cursors: dict[str, int]) -> Batch | None
consumer_undo(consumer: int, serial: int) -> None
consumer_unsubscribe(consumer: int, name: str) -> None
counter_add(name: str, key: str, amount: int = 1, ttl: float | None = None) -> int
counter_clear(name: str) -> None
counter_expire(name: str, key: str, ttl: float | None) -> bool
counter_limit(name: str, maxsize: int) -> None
counter_pop(name: str, key: str) -> int
delete(name: str) -> bool
dict_add(name: str, key: str, value: bytes, ttl: float | None = None) -> bool
dict_clear(name: str) -> None
dict_expire(name: str, key: str, ttl: float | None) -> bool
dict_limit(name: str, maxsize: int) -> None
dict_pop(name: str, key: str, default: bytes | None = None) -> bytes | None
dict_replace(name: str, key: str, expected: bytes | None, value: bytes | None) -> bool
dict_replace_keeping_ttl(name: str, key: str, expected: bytes | None, value: bytes | None) -> bool
dict_set(name: str, key: str, value: bytes, ttl: float | None = None) -> None
dict_set_keeping_ttl(name: str, key: str, value: bytes, ttl: float | None = None) -> None
dict_setdefault(name: str, key: str, value: bytes, ttl: float | None = None) -> bytes
dict_update(name: str, items: dict[str, bytes]) -> None
job_report(report: Report) -> bool
limit(total_bytes: int) -> None
lock_held(name: str, owner: str) -> bool
queue_add(name: str, item: bytes, key: str | None = None, priority: int = 0, delay: float = 0.0) -> int
queue_add_all(name: str, items: list[bytes], keys: list[str | None], priority: int = 0, delay: float = 0.0) -> list[int]
queue_bury(name: str, token: int) -> bool
queue_clear(name: str) -> None
queue_clear_dead(name: str) -> int
queue_delete(name: str, job: int) -> bool
queue_done(name: str, token: int) -> bool
queue_extend(name: str, token: int, seconds: float = 60.0) -> bool
queue_finish(name: str, token: int, job: int) -> bool
queue_get(name: str, seconds: float = 60.0, attempts: int | None = None) -> Task[bytes] | None
queue_give_back(name: str, token: int, delay: float | None = None, refund: bool = False) -> bool
queue_limit(name: str, maxsize: int) -> None
queue_put(name: str, item: bytes, priority: int = 0, delay: float = 0.0) -> None
queue_retry(name: str, job: int) -> bool
queue_retry_dead(name: str) -> int
queue_take(name: str, seconds: float, attempts: int | None, worker: str) -> Taken | None
set_add(name: str, item: str) -> bool
set_clear(name: str) -> None
set_discard(name: str, item: str) -> bool
set_limit(name: str, maxsize: int) -> None
set_update(name: str, items: list[str]) -> None
transaction(steps: list[LoggedStep]) -> Outcome
"""
QUERIES = """
consumer_has_news(consumer: int, cursors: dict[str, int]) -> bool
counter_copy(name: str) -> dict[str, int]
counter_get(name: str, key: str) -> int
counter_get_many(name: str, keys: list[str]) -> dict[str, int]
counter_most_common(name: str, count: int) -> list[tuple[str, int]]
counter_page(name: str, first: str, prefix: str) -> tuple[dict[str, int], str | None]
counter_size(name: str) -> int
counter_ttl(name: str, key: str) -> float | None
dict_copy(name: str) -> dict[str, bytes]
dict_get(name: str, key: str, default: bytes | None = None) -> bytes | None
dict_get_many(name: str, keys: list[str]) -> dict[str, bytes]
dict_keys(name: str) -> list[str]
dict_page(name: str, first: str, prefix: str) -> tuple[dict[str, bytes], str | None]
dict_size(name: str) -> int
dict_ttl(name: str, key: str) -> float | None
has_jobs() -> bool
overview(first: str = , count: int = 250) -> Overview
queue_dead_letters(name: str, count: int = 100) -> list[bytes]
queue_holds(name: str, token: int) -> bool
queue_job(name: str, job: int) -> Page
queue_jobs(name: str, state: JobState, first: tuple[float, int] | None = None) -> Page
queue_size(name: str) -> int
queue_waiting(name: str) -> int
read_transaction(steps: list[LoggedStep]) -> Outcome
set_contains(name: str, item: str) -> bool
set_copy(name: str) -> set[str]
set_page(name: str, first: str, prefix: str) -> tuple[list[str], str | None]
set_size(name: str) -> int
structures() -> list[StructureInfo]
"""


def signatures(methods):
    lines = (f"{each.__name__}{inspect.signature(each, annotation_format=Format.STRING)}" for each in methods)
    return sorted(line.replace("'", "").replace("self, ", "").replace("self", "") for line in lines)


def released(methods):
    return [each for each in methods if level_of(each) <= RELEASED_LEVEL]


def test_the_released_methods_keep_their_signatures_and_a_new_one_has_a_higher_feature_level():
    advice = "a released method must not change, and a new one needs `since`, with a new level in `Since`"
    assert signatures(released(commands_of(Structures).values())) == COMMANDS.strip().splitlines(), advice
    assert signatures(released(queries_of(Structures))) == QUERIES.strip().splitlines(), advice


def test_a_cluster_can_reach_the_feature_level_of_every_method():
    highest = max(map(level_of, (*commands_of(Structures).values(), *queries_of(Structures))))
    assert highest <= LEVEL, "raise `LEVEL`"
    assert highest in RELEASES, "add the level to `RELEASES`"
