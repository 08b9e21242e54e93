"""Check that a stopped follower does not slow the leader, and that the lab's page is drawn quickly.

It needs Chromium and an idle machine. The exit code is 1 if a limit is exceeded.

    .venv/bin/python benchmarks/time_limits.py
"""

import asyncio
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.report import machine
from harness.systems import leader_of
from playwright.sync_api import sync_playwright

from oarlock.cli.loadgen import Load, Operation, run_load
from oarlock.server.processes import MemberProcess, ProcessCluster

ATTEMPTS = 5
"""Other load on the machine can spoil a measurement, so the best of this many counts."""


async def puts_per_second(member: MemberProcess) -> float:
    load = Load(operation=Operation.PUT, endpoints=(member.endpoint,), clients=100, connections=10, seconds=3)
    report = await run_load(load)
    if report.errors:
        sys.exit(f"benchmark: puts have failed: {report.errors}")
    return report.per_second


async def slowdown_by_a_stopped_follower() -> float:
    with tempfile.TemporaryDirectory(prefix="oarlock-bench-") as directory:
        async with ProcessCluster(Path(directory), flags=("--unsafe-no-fsync",)) as cluster:
            leader = await leader_of(cluster)
            follower = next(member for member in cluster.members if member is not leader)
            await puts_per_second(leader)  # The first run warms the members up.
            with_all = await puts_per_second(leader)
            follower.freeze()
            without = await puts_per_second(leader)
            follower.thaw()
    return with_all / without


def cpu_seconds_to_draw_five_members() -> float:
    command = sys.executable, "-u", "-m", "oarlock", "lab", "--no-browser", "--port", "0"
    with sync_playwright() as playwright, subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as lab:
        try:
            [address] = re.findall(r"http://\S+", lab.stdout.readline())
            flags = ["--disable-gpu", "--disable-software-rasterizer"]
            page = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags).new_page()
            page.goto(f"{address}#seed=1&do=0+cluster+5&t=0")
            session = page.context.new_cdp_session(page)
            session.send("Performance.enable")
            page.locator("#ring .member").nth(4).wait_for()
            metrics = session.send("Performance.getMetrics")["metrics"]
            return next(each["value"] for each in metrics if each["name"] == "ProcessTime")
        finally:
            lab.terminate()


LIMITS = (
    ("slowdown of puts by a stopped follower", 1.67, lambda: asyncio.run(slowdown_by_a_stopped_follower())),
    ("CPU seconds to draw five members", 1.0, cpu_seconds_to_draw_five_members),
)


def main() -> int:
    print(machine())
    exit_code = 0
    for name, limit, measure in LIMITS:
        for _ in range(ATTEMPTS):
            figure = measure()
            print(f"{name}: {figure:.2f}; the limit is {limit:g}", flush=True)
            if figure < limit:
                break
        else:
            exit_code = 1
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
