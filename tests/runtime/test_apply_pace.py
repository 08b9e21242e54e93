"""The limits that follow from the measured cost of commands."""

from oarlock.runtime.apply_pace import ApplyPace
from oarlock.runtime.owner import Services


def test_the_time_on_the_leader_limits_the_window_but_neither_slices_nor_the_lag() -> None:
    services, lags = Services(), []
    services.on_slice = lags.append
    everywhere, on_leader = ApplyPace(lambda: 0.0, services), ApplyPace(lambda: 0.0, services)
    everywhere.applied(20, 0.201, lag=100)
    on_leader.applied(20, 0.001, lag=100, on_leader=0.2)
    assert int(everywhere.window) == int(on_leader.window) == 9
    assert (everywhere.slice_size(), on_leader.slice_size()) == (3, 48)
    assert lags[0] > 1 > 100 * lags[1]


def test_the_window_only_grows_once_the_next_batch_is_overdue() -> None:
    now = 0.0
    pace = ApplyPace(lambda: now, Services())
    pace.applied(20, 0.001, lag=0, on_leader=0.2)
    window, now = pace.window, 0.15
    pace.widen()
    assert pace.window == window
    now = 0.25
    pace.widen()
    assert pace.window > window
