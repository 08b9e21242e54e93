"""`LoopAffinity` recognizes its loop, in whichever thread and process that runs."""

import asyncio
import subprocess
import sys
import threading

import pytest
import uvloop

from oarlock.errors import UsageError
from oarlock.host.concurrency.loop_affinity import LoopAffinity

FORK_IN_THE_LOOP = """
import asyncio, os
from oarlock.host.concurrency.loop_affinity import LoopAffinity

async def main():
    affinity = LoopAffinity("this object", "call()", "create another one")
    if not (child := os.fork()):
        os._exit(affinity.is_here)
    print(affinity.is_here, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

asyncio.run(main())
"""


async def bind():
    return LoopAffinity("this object", "call()", "create another one")


async def check(affinity):
    affinity.check()


@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])
def test_an_object_moves_to_another_thread_with_its_loop(new_loop):
    loop = new_loop()
    affinity = loop.run_until_complete(bind())
    loop.run_until_complete(check(affinity))
    assert not affinity.is_here

    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        asyncio.run_coroutine_threadsafe(check(affinity), loop).result()
        with pytest.raises(UsageError, match="another event loop"):
            asyncio.run(check(affinity))
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@pytest.mark.processes
def test_a_child_that_is_forked_in_the_loop_is_not_on_it():
    assert subprocess.check_output((sys.executable, "-c", FORK_IN_THE_LOOP), text=True) == "True 0\n"
