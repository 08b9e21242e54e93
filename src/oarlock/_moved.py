"""Keeps public classes importable from the modules that defined them in earlier releases.

A pickle names the module that defines a class, not the package that exports it. Programs pickle results and
exceptions, for example in a cache. Handles, such as a `Lock`, cannot be pickled and are not listed.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    # compat-data: 0.9
    "library.members": "library.membership",
    # compat-data: 0.8
    "library.backup_store.settings": "library.backup.settings",
    "library.consistency.replay": "library.past.replay",
    # compat-data: 0.4
    "library.named.job_info": "library.named.state.job_info",
    "library.named.kinds": "library.named.state.kinds",
    # compat-data: 0.3
    "library.named.structures": "library.named.state.kinds",
    "machine.calls": "machine.values.results",
    "machine.extensions": "machine.built_in.extensions",
    "machine.sessions": "machine.built_in.sessions",
    # compat-data: 0.2
    "transport.addresses": "host.addresses",
    # compat-data: 0.1
    "etcd_pb": "rpc.etcd_pb",
    "etcd_pb.kv_pb2": "rpc.etcd_pb.kv_pb2",
    "etcd_pb.rpc_pb2": "rpc.etcd_pb.rpc_pb2",
    "grpc": "rpc.grpc",
    "grpc.status": "rpc.grpc.status",
    "members": "library.membership",
    "replica": "runtime",
    "replica.limits": "runtime.settings",
    "replica.snapshots": "runtime.settings",
    "replica.status": "runtime.status",
    "runtime.observations": "runtime.metrics",
    "sim.storming": "sim.machine_tests.storm",
    "storage.survivor": "node.force_new_cluster",
}
"""Maps each former module to the one that has its public classes now. Both are relative to `oarlock`."""


class FormerModule(ModuleType):
    """A module that imports its successor when one of its classes is looked up."""

    def __init__(self, name: str, successor: str) -> None:
        super().__init__(name)
        self.__spec__ = ModuleSpec(name, loader=None)
        self._successor = successor

    def __getattr__(self, name: str) -> object:
        # Tools probe all loaded modules for attributes such as `__file__`, which must not import anything.
        if not name[:1].isupper():
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        return getattr(import_module(self._successor), name)


def register_former_modules(package: str) -> None:
    """Make the former modules importable. An import hook would affect the application's imports, too."""
    for former, successor in MOVED.items():
        name = f"{package}.{former}"
        sys.modules[name] = FormerModule(name, f"{package}.{successor}")
