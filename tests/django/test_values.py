"""Unusual names, arguments and settings either work or are refused before a task is stored."""

import json
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.django.site import Raised, Site

pytestmark = pytest.mark.processes


def test_a_queue_that_an_enum_names_is_the_queue_of_its_value(site: Site, oarlock_member: Any) -> None:
    queues = "import_module('enum').Enum('Queues', {'MAIL': 'mail'}, type=str)"
    enqueued = site(f"note.using(queue_name={queues}.MAIL).enqueue(1)")
    assert oarlock_member.client.queue("django/default/queue/mail").size() == 1
    assert site.result(enqueued)["status"] == "READY"


def test_the_limit_on_arguments_counts_the_bytes_of_utf_8(site: Site) -> None:
    enqueued = site(r"note.enqueue('я' * 499_000 + '\\\udc80')")
    assert site.result(enqueued)["args"] == ["я" * 499_000 + "\\\udc80"]
    with pytest.raises(Raised, match="1,000,000 bytes of JSON, not 1,000,009"):
        site("note.enqueue('я' * 500_000)")
    with pytest.raises(Raised, match="1,000,000 bytes of JSON, and this has far more"):
        site("note.enqueue(['x' * 100_000] * 100)")


def test_a_time_that_cannot_be_read_back_is_refused(site: Site, oarlock_member: Any) -> None:
    for time in ("9999-12-31T23:59:59.999999Z", "0001-01-01T00:00+05:00"):
        with pytest.raises(Raised, match="run_after is out of range"):
            site(f"note.using(run_after=timezone.datetime.fromisoformat({time!r})).enqueue(1)")
    assert oarlock_member.client.queue("django/default/queue/default").size() == 0


def test_the_debug_page_does_not_show_the_content_of_a_clients_file(
    tmp_path: Path, fork_programs: None
) -> None:
    content = 'endpoints = ["http://127.0.0.1:1"]\ntoken = "5ec7e7"\n'
    with closing(Site(tmp_path, OPTIONS=json.dumps({"CLUSTER": content}))) as site:
        reporter = "import_module('django.views.debug').get_default_exception_reporter_filter()"
        shown = [
            site(f"{reporter}.cleanse_setting('TASKS', import_module('settings').TASKS)"),
            site(f"{reporter}.cleanse_setting('CELERY_OARLOCK_CLUSTER', {content!r})"),
        ]
    assert "TIMEOUT" in str(shown)
    assert "5ec7e7" not in str(shown)


def test_a_project_starts_although_its_filter_has_a_read_only_pattern(site: Site) -> None:
    reporter = "import_module('django.views.debug').get_default_exception_reporter_filter()"
    pattern = "property(lambda _: __import__('re').compile('CLUSTER'))"
    site(f"setattr(type({reporter}), 'hidden_settings', {pattern})")
    assert site("import_module('django.apps').apps.get_app_config('oarlock').ready()") is None
