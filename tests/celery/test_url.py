"""Once Oarlock is installed, kombu knows `oarlock://`."""

import subprocess
import sys
from typing import Any

import pytest

from tests.polling import PATIENCE

pytestmark = pytest.mark.processes

PROGRAM = """
import sys
import celery

app = celery.Celery(broker="oarlock://")
app.amqp
from kombu.serialization import registry

loaded = {each for each in sys.modules if each.startswith("oarlock.") and sys.modules[each].__spec__.origin}
assert loaded == {"oarlock._exports", "oarlock._kombu"}
assert "oarlock" not in registry._encoders
app.send_task("greet")
"""


def test_the_url_alone_selects_the_transport_and_other_brokers_do_not_load_it(oarlock_member: Any) -> None:
    subprocess.run([sys.executable, "-c", PROGRAM], check=True, timeout=PATIENCE)
    assert oarlock_member.client.queue("celery/celery").size() == 1
