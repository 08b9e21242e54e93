"""The lab's page, as a reader uses it."""

import json
import math
import random
from typing import Any

import pytest
from playwright.sync_api import Route, expect

from oarlock.lab.play import play
from oarlock.lab.run import State, state_at
from tests.lab.browser.conftest import Pages
from tests.lab.browser.reader import go, leader, link, members, violations
from tests.lab.storms import storm
from tests.settings import scaled

pytestmark = pytest.mark.peers

Commands = list[tuple[float, str]]
STORMY: Commands = [
    (0, "cluster 5"),
    (2, "put x 1"),
    (2.05, "crash 2"),
    (2.5, "put y 2 3"),
    (3, "cut 1 3"),
    (3.2, "slow_disk 4"),
    (5, "put x 9"),
    (5.01, "put x 8"),
    (5.5, "power_cut 5"),
    (7, "restart 2"),
    (8, "add 6"),
]


def test_free_play_starts_a_running_cluster(lab: str, open_page: Pages) -> None:
    page = open_page(lab, animated=True)
    page.select_option("#lesson", "cluster 5")
    expect(page.locator("#ring .member")).to_have_count(5)
    expect(page.get_by_role("button", name="pause")).to_be_visible()


def test_a_link_to_a_cluster_of_five_draws_five_members(lab: str, open_page: Pages) -> None:
    page = open_page(link(lab, [(0, "cluster 5")], 0))
    expect(page.locator("#ring .member")).to_have_count(5)


def test_stopping_the_leader_brings_another_and_going_back_restores_it(lab: str, open_page: Pages) -> None:
    page = open_page(link(lab, [(0, "cluster 5")], 3), animated=True)
    old = leader(page)
    page.select_option("#speed", "5")
    page.get_by_role("button", name=f"{old}, leader").click()
    page.get_by_role("button", name="stop", exact=True).click()
    expect(page.get_by_role("button", name=f"{old}, stopped")).to_be_visible()
    page.locator("#play").click()
    expect(page.locator("#ring .member.leader")).to_be_visible()
    page.get_by_role("button", name="pause").click()
    assert leader(page) != old
    go(page, 2.9)
    assert leader(page) == old


def test_a_dropped_message_does_not_arrive(lab: str, open_page: Pages) -> None:
    page = open_page(link(lab, [(0, "cluster 3"), (1.9, "put x 1")], 1.96))
    entry = page.get_by_role("button", name="entry 3 of term 2: x=1 on")
    expect(entry).to_have_count(3)
    go(page, 1.901)
    expect(entry).to_have_count(1)
    page.get_by_role("tab", name="Messages").click()
    page.get_by_role("button", name="drop the message").first.click()
    expect(page.get_by_role("cell", name="lost: you dropped it")).to_be_visible()
    go(page, 1.96)
    expect(entry).to_have_count(2)


def test_the_arrow_keys_go_from_event_to_event(lab: str, open_page: Pages) -> None:
    commands: Commands = [(0, "cluster 3")]
    page = open_page(link(lab, commands, 3))
    times = sorted({event[0] for event in play(commands, 5)["events"]})
    later = [time for time in times if time > 3]
    for key, time in (
        ("ArrowRight", later[0]),
        ("ArrowRight", later[1]),
        ("ArrowLeft", later[0]),
        ("ArrowLeft", times[times.index(later[0]) - 1]),
    ):
        page.keyboard.press(key)
        shown = float(page.locator("#clock").inner_text().removesuffix(" s"))
        assert shown == pytest.approx(time, abs=0.006)


def test_any_moment_is_the_one_that_the_run_tells(lab: str, open_page: Pages) -> None:
    """The page's reducer and the reference in Python agree, in whatever order the moments are visited."""
    page = open_page(lab)
    dice = random.Random(12)
    for seed in range(scaled(8, nightly=20)):
        run = play(storm(seed, 10), 10, seed)
        moments = [round(dice.uniform(0, 10), 3) for _ in range(50)]
        drawn = json.loads(page.evaluate(REDUCE, json.dumps([run, moments])))
        state, events = State(), iter([*run["events"], [math.inf]])
        event = next(events)
        for moment, there in sorted(zip(moments, drawn, strict=True), key=lambda pair: pair[0]):
            while event[0] <= moment:
                state.take(event)
                event = next(events)
            state.time = moment
            assert there == as_json(state), f"seed {seed}, at {moment}"


REDUCE = """async (text) => {
  const [data, moments] = JSON.parse(text);
  const { Run } = await import("/run.js");
  const run = new Run(data);
  return JSON.stringify(moments.map((moment) => {
    const { members, cluster, links, flying } = run.at(moment);
    const everyone = Object.entries(members);
    return {
      members: everyone.map(([id, { log, dueSince, ...fields }]) => [Number(id), fields]),
      logs: everyone.map(([, { log, base }]) => log.map((entry, place) => [base + 1 + place, entry])),
      cluster,
      links: Object.entries(links).filter(([, state]) => state !== "fine").sort(),
      flying: [...flying.values()].filter((message) => !message.lost).map((message) => message.id),
    };
  }));
}"""


def as_json(state: State) -> dict[str, Any]:
    return {
        "members": [[member, fields] for member, fields in sorted(state.members.items())],
        "logs": [
            [[index, entry] for index, entry in sorted(log.items())] for _, log in sorted(state.logs.items())
        ],
        "cluster": state.cluster,
        "links": sorted([f"{one}-{other}", link] for (one, other), link in state.links.items()),
        "flying": list(state.in_flight),
    }


def ring(state: State) -> list[str]:
    """Return the accessible names that the page gives the members."""
    names = []
    for member, fields in sorted(state.members.items()):
        learns = member in fields["learners"] and fields["role"] == "follower"
        role = "learner" if learns else fields["role"]
        last = max(state.logs[member], default=fields["base"])
        names.append(
            f"n{member}, {role} in term {fields['term']}, log to {last}, committed {fields['commit']}"
        )
    return names


def test_the_ring_shows_each_member_as_it_is(lab: str, open_page: Pages) -> None:
    page = open_page(link(lab, STORMY, 0))
    run = play(STORMY, 10)
    for moment in (0, 0.5, 2.06, 3.3, 5.02, 5.6, 7.5, 9.9):
        go(page, moment)
        assert members(page) == ring(state_at(run, moment))


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 390)])
def test_axe_finds_nothing_on_any_tab(lab: str, open_page: Pages, scheme: Any, width: int) -> None:
    page = open_page(link(lab, STORMY, 2.51), scheme=scheme, width=width)
    assert violations(page) == []
    for control, part in (("tab-messages", "messages"), ("tab-space-time", "space-time"), ("help", "dialog")):
        page.locator(f"#{control}").dispatch_event("click")
        assert violations(page, f"#{part}") == []


def test_a_command_goes_on_playing_if_the_run_was_playing(lab: str, open_page: Pages) -> None:
    page = open_page(link(lab, [(0, "cluster 3")], 3))
    page.locator("#play").click()
    page.get_by_role("button", name="add n4").click()
    expect(page.locator("#ring .member")).to_have_count(4)
    expect(page.locator("#play")).to_have_text("pause")


def test_the_reader_is_told_that_a_long_run_takes_a_while(lab: str, open_page: Pages) -> None:
    page = open_page(link(lab, [(0, "cluster 3")], 3))
    notice = page.get_by_text("Simulating this run from its start")
    held: list[Route] = []
    page.route("**/advance", held.append)
    page.get_by_role("button", name="add n4").click()
    expect(notice).to_be_visible()
    held[0].continue_()
    expect(page.locator("#ring .member")).to_have_count(4)
    expect(notice).to_be_hidden()
