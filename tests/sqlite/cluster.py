"""Steps of the tests with running members."""

from typing import Any


async def close_without_snapshot(replica: Any) -> None:
    replica._access.running().set_snapshot_at_close(False)
    await replica.close()
