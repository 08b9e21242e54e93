"""The first five lessons show no technical term, symbol or control before a caption has explained it."""

import math
import re
from itertools import zip_longest

import pytest
from playwright.sync_api import expect

from oarlock.lab.lessons import CHAPTERS, Step
from oarlock.lab.run import Run
from tests.lab.browser.conftest import Pages
from tests.lab.browser.reader import OVERLAPS, TEXT, turn

pytestmark = pytest.mark.peers

TERMS = """
    acknowledg append appendentries appl campaign candidate client cluster command commit compact
    configuration consensus cut disk durable election entr event figure follower forward free heartbeat index
    leader learner lease linearizable link log majority match_index member message next_index no-op node
    partition pre-candidate pre-vote quorum raft read replica requestvote server snapshot split state
    term timeline timeout timer truncat uncommitted voter write
"""
"""Beginnings of words that may only appear once a caption has put them in *asterisks*."""

SYMBOLS = {
    ".member": "the circle is",
    ".client": "The box is",
    ".request, #requests li": "blue line",
    ".member.stopped": "empty circle",
    ".link": "grey line",
    ".link.cut, .message.lost": "✕",
    ".link.slow": "marked “slow”",
    ".marked": "violet highlight",
    ".member.leader": "★",
    ".member.pre-candidate": "*pre-candidate*",
    ".timer:not([visibility])": "shrinking arc",
    "#ring [stroke='#e69f00'], #ring [fill='#e69f00']": "colour of their term",
    ".message.commands": "small box",
    ".message.pre-votes": "“pre?”",
    ".message.votes": "“vote?”",
    ".message.heartbeats": "small dots",
    ".message.entries": "*AppendEntries*",
    ".message.forwards": "“pass”",
    ".message.rejections": "“reject”",
    ".entry, .key": "solid outline",
    ".entry:not(:empty)": "*no-op*",
    ".volatile, .key .dashed": "dashed outline",
    ".committed, .key .filled": "box is filled",
    ".commit, .key .bar": "The bar",
    ".machine": "last column",
    ".match, .next": "underlined",
    "#story, #show-code": "“Show the code”",
    ".story small:not(:empty)": "§",
    "#time": "*timeline*",
    ".play": "“play” button",
    "#chosen, #heal, .member[aria-pressed=true], .link[role]": "blue outline",
    "#everything": "“all controls”",
    ".message.tools, #start, #end, #help, #share, #save, #rules, #add, #tab-messages": None,
}
"""For each selector, words of the caption that explains it. None: only later lessons do."""

LOOK = f"""([moments, selectors]) => moments.map((moment) => {{
  const slider = document.getElementById("moment");
  if (moment !== null) {{
    slider.value = moment;
    slider.dispatchEvent(new Event("input"));
  }}
  const drawn = (selector) => [...document.querySelectorAll(selector)].some((each) => each.checkVisibility());
  return [({TEXT})(), selectors.filter(drawn)];
}})"""


def novelties(run: Run, start: float, end: float) -> list[float]:
    """Return the moments between two steps at which each kind of event first occurs, on the slider's grid."""
    first: dict[str, float] = {}
    for time, kind, *fields in run["events"]:
        moment = math.ceil(time * 100) / 100
        if start < time and moment < end:
            what = fields[1].keys() if kind == "member" else fields
            first.setdefault(re.sub(r"[\d.]", "", f"{kind} {what}"), moment)
    return sorted({*first.values()})


@pytest.mark.lengthy
def test_every_term_and_symbol_is_explained_before_it_is_shown(lab: str, open_page: Pages) -> None:
    page = open_page(lab)
    explained, seen, early = "", set(), {}
    overlaps: list[str] = []

    def look(where: str, title: str, moments: list[float | None]) -> None:
        defined = " ".join(explained.lower().split("*")[1::2])
        for text, symbols in page.evaluate(LOOK, [moments, [*SYMBOLS]]):
            seen.update(symbols)
            for symbol in symbols:
                if SYMBOLS[symbol] is None or SYMBOLS[symbol] not in explained:
                    early.setdefault(symbol, where)
            for term in TERMS.split():
                if re.search(rf"\b{term}", f"{title} {text}".lower()) and not re.search(
                    rf"\b{term}", defined
                ):
                    early.setdefault(term, where)

    for lesson in CHAPTERS["The basics"]:
        recorded = page.request.get(f"{lab}lessons/{lesson.name}.json").json()["scenes"]
        for scene, data in zip(lesson.scenes, recorded, strict=True):
            following: Step | None
            for step, following in zip_longest(scene.steps, scene.steps[1:]):
                expect(page.locator("#caption")).to_have_text(step.text.replace("*", ""))
                explained += f" {step.text} {step.aside}"
                on_the_way = novelties(data["run"], step.time, following.time) if following else []
                overlaps += [f"{lesson.name} at {step.time} s: {each}" for each in page.evaluate(OVERLAPS)]
                look(f"{lesson.name} at {step.time} s", lesson.title, [None, *on_the_way])
                turn(page, step)
        look(f"the summary of {lesson.name}", lesson.title, [None])
        turn(page, None)
    assert not early, f"shown before they are explained: {early}"
    assert not overlaps, "\n".join(overlaps)
    assert seen == {symbol for symbol, words in SYMBOLS.items() if words}, "a selector is out of date"
