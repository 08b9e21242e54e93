import asyncio, time, os, pytest, oarlock
from tests.deployments import test_bad_calls as t
from tests.deployments.test_bad_calls import shops, PLACES, count_runs
from tests.polling import until
pytestmark = pytest.mark.processes
class Slow(t.Shop):
    @oarlock.command
    def slow(self, s: float) -> None:
        time.sleep(s); self.order("slow")
    @oarlock.command
    def heavy(self) -> None:
        self.db.execute("insert into orders " + t.COUNT)
class Slow2(Slow, version=2):
    @oarlock.upgrade(to=2)
    def up(self) -> None:
        t.note_run(os.environ["SHOP_RUNS"]); time.sleep(3)
@pytest.mark.parametrize("place", PLACES)
async def test_burst(shops, monkeypatch, place):
    monkeypatch.setattr(t, "Shop", Slow); await shops.start()
    c = (await shops.caller(place)).within(20)
    await c.submit(Slow.slow, .3); b = time.time()
    await asyncio.gather(*[c.submit(Slow.slow, .3) for _ in range(40)], *[c.submit(Slow.order, str(i)) for i in range(500)])
    print(place, time.time() - b)
    assert await c.query(Slow.notes) == ["slow"] * 41 + [str(i) for i in range(500)]
@pytest.mark.parametrize("place", ["leader", "remote"])
async def test_fatal(shops, tmp_path, place):
    await t.test_a_command_that_ends_its_process_is_retried_ever_more_slowly(shops, tmp_path, "abc", place)
async def test_socket(shops, tmp_path):
    await t.test_a_command_that_never_ends_fails_once_and_writes_go_on(shops, tmp_path, "abc", "socket", ["follower", "remote"])
@pytest.mark.parametrize("names", ["a", "abc"])
async def test_unshared(shops, tmp_path, names):
    from functools import partial
    shops.start = partial(shops.start, shared=False)
    await t.test_a_command_that_never_ends_fails_once_and_writes_go_on(shops, tmp_path, names, "cycle", PLACES)
async def test_two_minutes(shops, monkeypatch):
    monkeypatch.setattr(t, "Shop", Slow); await shops.start()
    l = await shops.caller("leader"); c = await shops.caller("follower"); term = l.status().term
    f = asyncio.ensure_future(c.within(200).submit(Slow.slow, 120))
    await asyncio.sleep(40); print(l.health()); assert not l.health()
    await f; assert l.status().term == term and await c.query(Slow.notes) == ["slow"]
async def test_rehearsal(shops, monkeypatch, tmp_path):
    monkeypatch.setenv("SHOP_RUNS", str(tmp_path / "runs")); monkeypatch.setattr(t, "Shop", Slow); await shops.start()
    for i, n in enumerate("abc"):
        await shops.members[i].close(); shops.members[i] = shops.member(Slow2, n); await shops.members[i].start(); await shops.until_healthy()
    await shops.members[0].submit(Slow2.order, "x"); assert count_runs(tmp_path / "runs") == 2
async def test_priority(shops, monkeypatch):
    monkeypatch.setattr(t, "Shop", Slow); await shops.start()
    await shops.members[2].close(); a = shops.members[0]
    for _ in range(25): await a.submit(Slow.heavy)
    c = shops.members[2] = shops.member(Slow, "c", priority=5); s = asyncio.ensure_future(c.start()); worst = 0; b0 = time.time(); n = 20
    while n:
        b = time.time(); await a.submit(Slow.order, "x"); worst = max(worst, time.time() - b); await asyncio.sleep(.05)
        n -= s.done() and c.is_leader; assert b - b0 < 90
    print("took", time.time() - b0, "worst", worst); assert worst < 1.5
