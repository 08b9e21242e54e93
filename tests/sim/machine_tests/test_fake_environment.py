"""Each replica sees other surroundings, and the real ones are back when its code has run."""

import datetime
import os
import random
import sys
import threading
import time
import uuid
from datetime import date as taken_date
from time import time_ns as taken_time_ns

import pytest

from oarlock.sim.machine_tests.fake_environment import FakeEnvironment

HERE = (__name__,)


def two() -> tuple[FakeEnvironment, FakeEnvironment]:
    return FakeEnvironment(1, lambda: 5.0, HERE), FakeEnvironment(2, lambda: 5.0, HERE)


LOOKS = {
    "time": lambda: time.time(),
    "time_ns": lambda: time.time_ns(),
    "taken": lambda: taken_time_ns(),
    "monotonic": lambda: time.monotonic(),
    "perf_counter_ns": lambda: time.perf_counter_ns(),
    "localtime": lambda: time.localtime().tm_mday,
    "gmtime": lambda: time.gmtime().tm_mday,
    "now": lambda: datetime.datetime.now().day,
    "utc": lambda: datetime.datetime.now(datetime.UTC).day,
    "datetime.today": lambda: datetime.datetime.today().day,
    "date.today": lambda: datetime.date.today(),
    "taken date": lambda: taken_date.today(),
    "getpid": lambda: os.getpid(),
    "random": lambda: random.random(),
    "uuid": lambda: uuid.uuid4(),
}


@pytest.mark.parametrize("name", LOOKS)
def test_two_replicas_have_different_surroundings(name: str) -> None:
    seen = []
    for surroundings in two():
        with surroundings.entered():
            seen.append(LOOKS[name]())
        assert surroundings.used
    assert seen[0] != seen[1]


def test_a_replica_has_the_same_surroundings_in_every_run() -> None:
    for name in ("time", "monotonic", "now", "getpid", "random"):
        seen = []
        for _ in range(2):
            with two()[0].entered():
                seen.append(LOOKS[name]())
        assert seen[0] == seen[1]


def test_each_replica_continues_its_own_random_numbers() -> None:
    one, other = two()
    drawn = []
    for surroundings in (one, other, one):
        with surroundings.entered():
            drawn.append(random.random())
    assert len(set(drawn)) == 3


def test_the_real_surroundings_are_restored_even_if_the_code_raises() -> None:
    random.seed(5)
    state, real = (
        random.getstate(),
        (time.time, datetime.datetime, datetime.date, taken_time_ns, os.getpid, id),
    )
    with pytest.raises(ZeroDivisionError), two()[0].entered():
        _ = random.randint(1, 6) / 0
    assert random.getstate() == state
    assert (time.time, datetime.datetime, datetime.date, taken_time_ns, os.getpid, id) == real


def test_dates_created_inside_are_ordinary_dates_outside() -> None:
    with two()[0].entered():
        made = [
            datetime.datetime.now(),
            datetime.datetime(2024, 1, 2),
            datetime.datetime.fromisoformat("2024-01-02"),
            datetime.datetime.fromtimestamp(0),
        ]
        day = datetime.date.today()
        assert all(isinstance(each, datetime.datetime) for each in made)
        assert isinstance(day, datetime.date)
    assert all(type(each) is datetime.datetime for each in made)
    assert type(day) is datetime.date
    assert made[1] == made[2]


def test_another_thread_has_the_real_surroundings() -> None:
    seen = []
    with two()[0].entered():
        thread = threading.Thread(target=lambda: seen.append((time.time(), os.getpid())))
        thread.start()
        thread.join()
    [(seconds, process)] = seen
    assert abs(seconds - time.time()) < 60
    assert process == os.getpid()


def test_only_use_by_the_users_modules_is_recorded() -> None:
    surroundings = two()[0]
    with surroundings.entered():
        uuid.uuid4()  # it uses os.urandom
    assert list(surroundings.used) == ["uuid.uuid4()"]
    surroundings.forget()
    assert not surroundings.used
    elsewhere = FakeEnvironment(1, lambda: 5.0, ())
    with elsewhere.entered():
        time.time()
    assert not elsewhere.used


def test_a_module_that_is_no_longer_loaded_is_ignored() -> None:
    assert "no.such.module" not in sys.modules
    with FakeEnvironment(1, lambda: 0.0, ("no.such.module",)).entered():
        pass
