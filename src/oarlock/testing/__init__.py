"""Contract tests for custom storages and transports, and a disk that hangs on demand.

To test an implementation, inherit from one of the suites. Oarlock's production and simulated implementations
pass the same suites. The suites do not depend on pytest, but their `async` test methods need a runner, such
as pytest-asyncio in "auto" mode.
"""

from oarlock.testing.hanging_files import HangingFiles
from oarlock.testing.snapshot_suite import SnapshotSuite
from oarlock.testing.storage_suite import StorageSuite
from oarlock.testing.transport_suite import TransportSuite

__all__ = ["HangingFiles", "SnapshotSuite", "StorageSuite", "TransportSuite"]
