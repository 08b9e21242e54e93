import pytest

from oarlock.sim.engine.event_log import CHATTY, LEGEND, EventLine, EventLog, legend


def test_a_line_can_be_parsed() -> None:
    log = EventLog()
    log.add(1.25, "n2", "role", "leader of term 3: elected")
    log.add(100000.5, "c1.12", "call", "")
    first, second = map(EventLine.parse, log.lines())
    assert first == (1.25, "n2", "role", "leader of term 3: elected")
    assert second == (100000.5, "c1.12", "call", "")


@pytest.mark.parametrize("text", ["two\nlines", "a bell \x07", "\x1b[31mred", "lone \ud800", "\u2028"])
def test_an_event_is_one_printable_line_whatever_its_text(text: str) -> None:
    log = EventLog()
    log.add(0.0, "n1", "stop", text)
    (line,) = log.lines()
    assert line.isprintable()
    assert len(line.splitlines()) == 1


def test_the_digest_covers_all_lines_even_if_they_are_not_kept() -> None:
    kept, dropped = EventLog(keep_all=True), EventLog()
    for log in (kept, dropped):
        for number in range(5000):
            log.add(number, "n1", "role", "x")
    assert kept.digest == dropped.digest
    assert (kept.count, dropped.count) == (5000, 5000)
    assert len(list(kept.lines())) == 5000
    assert len(list(dropped.lines())) < 5000
    kept.add(5000, "n1", "role", "y")
    assert kept.digest != dropped.digest


def test_chatty_lines_do_not_affect_the_digest() -> None:
    """A replay shows more lines than the run that failed."""
    quiet, chatty = EventLog(), EventLog(chatty=True)
    for log in (quiet, chatty):
        log.add(0.0, "n1", "start", "process 1")
        if log.chatty:
            log.add(0.5, "n1", "send", "a message")
        log.add(1.0, "n1", "ready", "term 1")
    assert quiet.digest == chatty.digest
    assert quiet.count == chatty.count == 2
    assert len(list(chatty.lines())) == 3


def test_the_path_of_a_temporary_directory_is_left_out() -> None:
    logs = [EventLog(), EventLog()]
    for log, path in zip(logs, ("/tmp/a1b2", "/tmp/c3d4e5"), strict=True):
        log.hidden = path
        log.add(0.0, "n1", "stop", f"{path}/n1/wal: no space")
    assert logs[0].digest == logs[1].digest


def test_the_legend_explains_every_kind_of_line() -> None:
    lines = list(legend())
    assert len(lines) == len(LEGEND)
    assert set(LEGEND) >= CHATTY
    assert sum("--chatty" in line for line in lines) == len(CHATTY)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("1.0 n2 role follower", True),
        ("1.0 n1 vote vote granted to n2 in term 2:", True),
        ("1.0 n1 vote vote granted to n21 in term 2:", False),
        ("1.0 - phase liveness", True),
        ("1.0 - fault kill n2 for 1 s", True),
        ("1.0 - fault kill n3 for 1 s", False),
        ("1.0 c1 call get k2", False),
    ],
)
def test_a_line_concerns_the_members_and_clients_that_it_names(line: str, expected: bool) -> None:
    assert EventLine.parse(line).concerns(["n2"]) is expected
