"""What a program has pickled with an earlier release still loads, although classes have moved."""

from __future__ import annotations

import os
import pickle
import re
import subprocess
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest

import oarlock
from oarlock._moved import MOVED
from tests.older_release import BUILDS_OF_0_1, PEER_RELEASES, RELEASE_0_2, RELEASE_0_3, environment_of
from tests.polling import PATIENCE

PUBLIC_API = Path(__file__).parents[1] / "docs/reference/public-api.md"

DUMP_CLASSES = """
import dataclasses, enum, importlib.util, pickle, sys
import msgspec
from google.protobuf.message import Message

VALUES = Exception, tuple, enum.Enum, msgspec.Struct, Message
classes = []
for module in map(importlib.import_module, filter(importlib.util.find_spec, sys.argv[1:])):
    for name in getattr(module, "__all__", dir(module)):
        each = getattr(module, name)
        if isinstance(each, type) and (issubclass(each, VALUES) or dataclasses.is_dataclass(each)):
            classes.append((module.__name__, name, each))
pickle.dump(classes, sys.stdout.buffer)
"""
DUMP_RESULTS = """
import functools, pickle, sys
import oarlock

job = oarlock.JobInfo(7, "dead", 0, 3, "key", 9.0, 0.0, 2.0, 1.0, "host:1", "why", functools.partial(str, 42))
structure = sys.modules[oarlock.Cluster.structures.__module__].StructureInfo("mail", "queue", 1, 100)
pickle.dump((job, structure), sys.stdout.buffer)
"""
LOAD_RESULTS = """
import pickle, sys

job, structure = pickle.load(sys.stdin.buffer)
import oarlock
print(type(job) is oarlock.JobInfo, job.id, job.state, job.item, structure.name, structure.bytes)
"""


def run(release, program, *arguments, given=b""):
    command = sys.executable, "-c", program, *arguments
    return subprocess.check_output(command, input=given, env=os.environ | release, timeout=PATIENCE)


@pytest.mark.peers
@pytest.mark.parametrize("release", [*BUILDS_OF_0_1, RELEASE_0_2, RELEASE_0_3, *PEER_RELEASES])
def test_pickle_finds_every_exported_class_of_values_and_exceptions(release, tmp_path_factory):
    """If this fails, add the missing module to `oarlock._moved`."""
    public = set(re.findall(r"`(oarlock[a-z.]*)`", PUBLIC_API.read_text()))
    adapters = ("celery", "django", "flask", "sqlalchemy")  # These export no values.
    modules = public - {f"oarlock.{name}" for name in adapters}
    classes = pickle.loads(run(environment_of(release, tmp_path_factory), DUMP_CLASSES, *modules))
    assert len(classes) > 50
    for module, name, loaded in classes:
        assert loaded is getattr(import_module(module), name)


@pytest.mark.peers
@pytest.mark.parametrize("release", PEER_RELEASES)
def test_results_load_in_a_process_that_has_not_imported_oarlock(release, tmp_path_factory):
    pickled = run(environment_of(release, tmp_path_factory), DUMP_RESULTS)
    assert run({}, LOAD_RESULTS, given=pickled) == b"True 7 dead 42 mail 100\n"


def test_each_former_module_has_a_successor_and_hides_no_file():
    for former, successor in MOVED.items():
        assert find_spec(f"oarlock.{successor}").origin
        path = Path(oarlock.__file__).parent.joinpath(*former.split("."))
        assert not path.with_suffix(".py").exists()
        assert not (path / "__init__.py").exists()
