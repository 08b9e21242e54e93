"""The page is well-formed and self-contained, and names the operation that does not fit."""

import re
from itertools import pairwise
from typing import Any
from xml.etree import ElementTree

import msgspec

from oarlock.linearizability import KV, LOCK, REGISTER, Model, Operation, check, render_page
from oarlock.linearizability.timeline import AFTER, BEFORE
from tests.linearizability.histories import did, long_history


def draw(operations: list[Operation], model: Model[Any]) -> tuple[str, list[ElementTree.Element]]:
    """Return the page and its pictures."""
    text = render_page(check(operations, model), "title <b>")
    return text, [ElementTree.fromstring(svg) for svg in re.findall(r"<svg.*?</svg>", text, re.DOTALL)]


def of_class(svg: ElementTree.Element, name: str) -> list[ElementTree.Element]:
    return [one for one in svg.iter() if name in one.get("class", "").split()]


def stale_read() -> list[Operation]:
    operations = long_history(5, operations=400, clients=4, keys=1, unanswered=0.05, model="register")
    reads = [n for n, one in enumerate(operations) if one.op == "read" and one.called > 60]
    operations[reads[-4]] = msgspec.structs.replace(operations[reads[-4]], result=operations[reads[0]].result)
    return operations


def test_the_operation_that_does_not_fit_is_drawn_red_and_the_longest_order_is_numbered() -> None:
    text, (svg,) = draw(stale_read(), REGISTER)
    assert len(of_class(svg, "blocked")) == 1
    placed = len(of_class(svg, "placed"))
    assert 5 < placed <= BEFORE
    assert len(of_class(svg, "waiting")) <= AFTER
    numbers = [int(one.text or 0) for one in of_class(svg, "number")]
    assert numbers == list(range(numbers[0], numbers[0] + placed))
    assert "Not linearizable" in text
    assert "operations can be put in an order" in text


def test_every_dot_lies_in_its_bar_and_the_dots_go_to_the_right() -> None:
    _, (svg,) = draw(stale_read(), REGISTER)
    bars = [group[1] for group in of_class(svg, "placed")]
    spans = [
        (float(bar.get("x", 0)), float(bar.get("x", 0)) + float(bar.get("width", 0)), float(bar.get("y", 0)))
        for bar in bars
    ]
    dots = [
        (float(dot.get("x", 0)) + float(dot.get("width", 0)) / 2, float(dot.get("y", 0)) + 7)
        for dot in of_class(svg, "dot")
    ]
    assert dots
    assert [x for x, _ in dots] == sorted(x for x, _ in dots)
    for x, y in dots:
        assert any(left <= x <= right and top <= y <= top + 30 for left, right, top in spans)


def test_no_two_bars_of_a_row_overlap() -> None:
    _, (svg,) = draw(stale_read(), REGISTER)
    rows: dict[str, list[tuple[float, float]]] = {}
    for bar in svg.iter("{http://www.w3.org/2000/svg}rect"):
        if bar.get("class") == "dot":
            continue
        x, width = float(bar.get("x", 0)), float(bar.get("width", 0))
        rows.setdefault(bar.get("y", ""), []).append((x, x + width))
    for spans in rows.values():
        spans.sort()
        assert all(left[1] <= right[0] for left, right in pairwise(spans))


def test_the_page_is_self_contained_and_has_no_scripts() -> None:
    text, _ = draw(stale_read(), REGISTER)
    outside = text.replace("http://www.w3.org/2000/svg", "")
    for word in ("<script", "http", "src=", "url(", "@import"):
        assert word not in outside


def test_clients_values_are_escaped() -> None:
    evil = '</code><script>alert(1)</script>&\x00"'
    text, _ = draw([did(evil, (0, 1), "write", evil, key=evil), did(2, (2, 3), "read", key=evil)], REGISTER)
    assert "<script" not in text
    assert "title &lt;b&gt;" in text


def test_a_conflict_across_keys_is_drawn_with_its_two_operations() -> None:
    history = [
        did(1, (0, 1), "put", "a", result={"revision": 9}),
        did(2, (2, 3), "put", "b", result={"revision": 8}, key="j"),
    ]
    text, (svg,) = draw(history, KV)
    assert len(of_class(svg, "blocked")) == 2
    assert "contradict each other" in text
    assert "put a → @9" in text


def test_an_unanswered_operation_is_dashed_and_has_no_end() -> None:
    history = [did(1, (0, None), "acquire", "a"), did(2, (1, 2), "holder", result="b")]
    text, (svg,) = draw(history, LOCK)
    assert len(of_class(svg, "unanswered")) == 1
    assert "acquire a → ?" in text


def test_the_page_of_a_linearizable_history_says_so() -> None:
    text, pictures = draw([did(1, (0, 1), "write", "a")], REGISTER)
    assert not pictures
    assert "Linearizable: some order" in text
