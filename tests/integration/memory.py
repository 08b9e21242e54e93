"""Measures the memory of a member's process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path


class Memory:
    """The maximum memory of a process while it is watched, in MiB."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self.peak = self.now()

    def now(self) -> dict[str, float]:
        """Return a value in MiB: VmRSS is all memory, RssAnon the process's own, RssFile that of files."""
        lines = Path(f"/proc/{self._pid}/status").read_text().splitlines()
        values = dict(line.split(":", 1) for line in lines)
        return {name: int(values[name].split()[0]) / 1024 for name in ("VmRSS", "RssAnon", "RssFile")}

    @asynccontextmanager
    async def watched(self) -> AsyncIterator[None]:
        task = asyncio.create_task(self._watch())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def _watch(self) -> None:
        while True:
            now = self.now()
            self.peak = {name: max(value, now[name]) for name, value in self.peak.items()}
            await asyncio.sleep(0.02)


def rounded(memory: dict[str, float]) -> str:
    return ", ".join(f"{name} {value:.0f} MiB" for name, value in memory.items())
