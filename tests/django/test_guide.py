"""The guide's project and the example project work as shown."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.django.site import PRELOADED, stop
from tests.library.remote.test_guides import programs, save
from tests.polling import PATIENCE, insist
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.processes

DATABASE = 'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}\n'
ORDERS = """
from contextlib import suppress
from django.db import transaction
from store.orders import pay, send_again_tomorrow, status

with suppress(LookupError), transaction.atomic():
    pay(16)
    raise LookupError
pay(17)
print(status(send_again_tomorrow(18)))
"""


@pytest.mark.promise
def test_the_guide(oarlock_member: Any, tmp_path: Path, capsys: Any) -> None:
    settings, *modules, inspection = programs("django-tasks")
    save(tmp_path, [settings + DATABASE, *modules])
    (tmp_path / "manage.py").write_text((ROOT / "examples/django_tasks/manage.py").read_text())
    options = {"cwd": tmp_path, "env": os.environ | PRELOADED}
    shell = [sys.executable, "manage.py", "shell", "-v0", "-c", ORDERS]
    assert subprocess.check_output(shell, timeout=PATIENCE, **options) == b"READY\n"
    exec(inspection, {})
    assert capsys.readouterr().out == "store.tasks send_receipt [[18],{}]\n"

    def both_were_sent() -> None:
        results = oarlock_member.client.dict("django/default/results").copy().values()
        assert sorted(re.findall(r"receipt for order (\d+)", str(results))) == ["17", "18"]

    [command] = blocks(ROOT / "docs/guide/library/django-tasks.md", "sh")
    with subprocess.Popen([sys.executable, *command.split()[1:]], **options) as worker:
        try:
            insist(both_were_sent)
        finally:
            assert stop(worker) == 0


def test_the_example(oarlock_member: Any) -> None:
    command = [sys.executable, ROOT / "examples/django_tasks/demo.py"]
    output = subprocess.check_output(command, env=os.environ | PRELOADED, text=True, timeout=2 * PATIENCE)
    assert output.splitlines() == [
        "total: SUCCESSFUL: 12",
        "ask_supplier: FAILED: TimeoutError: the task was killed at its time limit of 3 s",
        "send_receipt: SUCCESSFUL: sent the receipt for order 17",
        "send_receipt: SUCCESSFUL: sent the receipt for order 18",
    ]
