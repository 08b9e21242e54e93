"""A setting works as it does on Redis, or draws one warning, and none reveals a token."""

import base64
import math
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from kombu import Queue

from oarlock.celery import Scheduler
from oarlock.celery.settings import warn_once
from tests.celery.conftest import Shop
from tests.polling import PATIENCE
from tests.unused import unused_address

TOKEN = "5ec7e7" * 10
CONTENT = f'endpoints = ["http://{unused_address()}"]\ntoken = "{TOKEN}"\n'
ENCODED = base64.b64encode(CONTENT.encode()).decode()


@pytest.mark.slow
@pytest.mark.parametrize("second", ["oarlock://", "oarlock://{}/up.toml", "oarlock://Up/up.toml"])
def test_the_next_url_of_a_list_is_used_if_the_first_is_down(
    tmp_path: Path, oarlock_member: Any, monkeypatch: pytest.MonkeyPatch, second: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "Up").mkdir()
    (tmp_path / "down.toml").write_text(CONTENT)
    for name in ("up.toml", "Up/up.toml"):
        (tmp_path / name).write_text(f'endpoints = ["{oarlock_member.url}"]\ntoken = "{TOKEN}"\n')
    urls = f"oarlock://{tmp_path}/down.toml;{second.format(tmp_path)}"
    with closing(Shop(tmp_path, broker_url=urls, broker_connection_timeout=0.2)) as shop:
        with shop.app.connection_for_write() as connection:
            connection.ensure_connection(interval_start=0, interval_step=0, timeout=PATIENCE)
            assert connection.as_uri().startswith("oarlock://")
            shop.note.apply_async([1], connection=connection)
        Scheduler(shop.app, lazy=True).close()
    assert oarlock_member.client.queue(f"{shop.prefix}/celery").size() == 1


def test_numbers_may_be_strings_from_the_environment(tmp_path: Path, oarlock_member: Any) -> None:
    numbers = dict.fromkeys(["result_expires", "result_failure_expires"], "3600")
    with closing(Shop(tmp_path, **numbers)) as shop:
        shop.app.backend.set_chord_size("group", 1)
        done, failed = shop.note.apply_async([1], priority="3"), shop.note.apply_async([1], priority="high")
        shop.app.backend.mark_as_done(done.id, 1)
        shop.app.backend.mark_as_failure(failed.id, LookupError())
        results = oarlock_member.client.dict(f"{shop.prefix}-results")
        assert [results.ttl(key) for key, _ in results.scan()] == [pytest.approx(3600, abs=PATIENCE)] * 2


def test_an_empty_variable_turns_the_expiry_of_results_off(tmp_path: Path, oarlock_member: Any) -> None:
    with closing(Shop(tmp_path, result_expires="")) as shop:
        shop.app.backend.mark_as_done("id", 1)
        results = oarlock_member.client.dict(f"{shop.prefix}-results")
        assert [results.ttl(key) for key, _ in results.scan()] == [math.inf]


@pytest.fixture
def fresh_warnings() -> None:
    warn_once.cache_clear()


@pytest.mark.slow
@pytest.mark.usefixtures("fresh_warnings")
@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({}, None),
        ({"broker_transport_options": {"max_retries": 1, "confirm_publish": True}}, None),
        ({"broker_use_ssl": {"ssl_password": TOKEN}}, "broker_use_ssl"),
        ({"redis_backend_use_ssl": {"ssl_password": TOKEN}}, "redis_backend_use_ssl"),
        ({"broker_password": TOKEN}, "broker_password"),
        ({"broker_url": "oarlock://;oarlock://"}, "give each cluster workers of its own"),
        ({"task_queue_max_priority": 10}, "lowest number"),
        ({"task_protocol": 1}, "task_protocol"),
        ({"task_queues": [Queue("celery", max_length=5)]}, "x-max-length"),
        ({"task_queues": [Queue("celery", expires=5)]}, "x-expires"),
        ({"broker_transport_options": {"visibility_timeout": 5}}, "visibility_timeout"),
        ({"broker_transport_options": {"queue_order_strategy": "mine:Cycle"}}, "queue_order_strategy"),
        ({"result_backend_transport_options": {"master_name": "main"}}, "master_name"),
    ],
)
def test_a_setting_without_effect_draws_one_warning(
    tmp_path: Path, oarlock_member: Any, caplog: Any, settings: dict[str, Any], named: str | None
) -> None:
    for _ in range(2):
        with closing(Shop(tmp_path, **settings)) as shop:
            assert shop.note.delay(1).state == "PENDING"
            shop.app.control.ping(timeout=0.001)
    warnings = [each.getMessage() for each in caplog.records if each.name == "oarlock.celery"]
    assert [str(named) in each for each in warnings] == ([True] if named else [])
    assert TOKEN not in caplog.text


@pytest.mark.usefixtures("fresh_warnings")
@pytest.mark.parametrize("content", [CONTENT, ENCODED], ids=["text", "base64"])
def test_celery_does_not_show_the_content_of_a_clients_file(
    tmp_path: Path, caplog: Any, content: str
) -> None:
    with closing(Shop(tmp_path, broker_url=f"oarlock://{ENCODED}", oarlock_cluster=content)) as shop:
        shown = [shop.app.bugreport(), shop.app.conf.table(), shop.app.connection().as_uri()]
        shop.app.conf.update(broker_url="memory://", broker_transport=None)
        Scheduler(shop.app, lazy=True).close()
    assert "OARLOCK_CLUSTER" in caplog.text  # Other programs than Celery may show the setting.
    for secret in (TOKEN, ENCODED[-60:]):
        assert secret not in f"{shown} {caplog.text}"
