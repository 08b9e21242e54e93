"""A client imports only the client, and all of it before its first request."""

import json
import re
import subprocess
import sys
from typing import Any

import pytest

from tests.polling import PATIENCE

MEMBER = re.compile(
    r"""
    ( oarlock\.(cli|client|lab|monitoring|node|ready|rpc|runtime|server|sim|storage|transport)
    | oarlock\.library\.(backup|builds|consistency|deployment|member|methods|past|replica|serving|shared)
    | oarlock\.library\.versions
    | oarlock\.library\.(named\.client\.(json_values|raw_calls)|remote\.json_calls)
    | oarlock\.machine\.(adapter|backends|captures|dispatcher|execution)
    # The batteries derive from `incremental`.
    | oarlock\.machine\.snapshots\.(?!incremental$)\w+
    | oarlock\.raft\.(?!membership$|roles$|types$)\w+
    | oarlock\.wire\.(?!framing$)\w+
    | oarlock\.(tls\.(acceptor|authority)|celery\.beat|django\.worker)
    | bcrypt|click|cryptography|google\.protobuf|hpack|jwt|lmdb|prometheus_client|rich|uvloop
    )\b
    """,
    re.VERBOSE,
)

PROGRAM = """
import json, sys
import celery, django.conf, kombu.transport.base

django.conf.settings.configure()
app = celery.Celery(broker="oarlock://", backend="oarlock://")
app.amqp
of_frameworks = set(sys.modules)

from oarlock import StateMachine, command, connect
from oarlock.sync import connect as connect_blocking

imported = set(sys.modules)
with connect_blocking() as cluster:
    cluster.queue("jobs").put("a")
    assert cluster.queue("jobs").size() == 1
    with cluster.lock("door"):
        pass

class Own(StateMachine):
    count: int = 0

    @command
    def add(self) -> None: ...

connect(Own)
late = [each for each in set(sys.modules) - imported if each.startswith("oarlock")]

import oarlock.django
app.send_task("greet")
print(json.dumps([sorted(set(sys.modules) - of_frameworks), late]))
"""


@pytest.mark.processes
def test_a_client_loads_nothing_of_a_member_and_nothing_late(oarlock_member: Any) -> None:
    loaded, late = json.loads(subprocess.check_output([sys.executable, "-c", PROGRAM], timeout=PATIENCE))
    assert {"oarlock.library.remote.link", "oarlock.celery.backend", "oarlock.django.backend"} <= set(loaded)
    assert [name for name in loaded if MEMBER.match(name)] == []
    assert late == []
