"""In free play, the picture shows what is true, and a click does what the reader has meant."""

import re

import pytest
from playwright.sync_api import expect

from tests.lab.browser.reader import OVERLAPS, act, go, hidden, link, members, show_logs, violations

pytestmark = pytest.mark.peers

THREE = [(0, "cluster 3"), (0.05, "time_out 1")]


def write(page, text):
    page.get_by_label("name=value").fill(text)
    act(page, 1, "write")


@pytest.mark.lengthy
def test_a_snapshot_replaces_the_log_and_a_follower_installs_it(lab, open_page):
    writes = [(2, f"put x {value}") for value in range(1, 6)]
    page = open_page(link(lab, [*THREE, (1, "crash 3"), *writes], 3))
    for member in (1, 2):
        with page.expect_response("**/advance"):
            act(page, member, "snapshot")
    act(page, 3, "restart")
    expect(page.get_by_role("button", name="n3, follower")).to_be_visible()
    go(page, 5)
    expect(page.locator("#story")).to_contain_text("n3 installs a snapshot")
    expect(page.locator("#chosen")).to_contain_text("Its snapshot covers the entries up to 7.")
    expect(page.locator("#chosen").get_by_role("button", name="snapshot")).to_be_disabled()
    show_logs(page)
    expect(page.get_by_role("button", name="entry 7 is the last one in the snapshot")).to_have_count(3)
    expect(page.locator(".logs .entry")).to_have_count(0)


@pytest.mark.parametrize(("width", "height"), [(1280, 800), (375, 667)])
def test_the_state_machine_widens_for_its_values(lab, open_page, width, height):
    writes = [*((1, f"put x {value}") for value in range(1, 6)), (1, "put color green"), (1, "put x 6")]
    page = open_page(link(lab, [*THREE, *writes], 3), width=width, height=height)
    machine = page.locator(".machine button").first
    expect(machine).to_have_text("x=6 color=green")
    assert machine.evaluate("each => each.scrollWidth <= each.clientWidth")
    assert page.evaluate(OVERLAPS) == []


def test_a_removed_member_stays_outside_the_cluster_without_a_leader(lab, open_page):
    page = open_page(f"{lab}#seed=11&do=0+cluster+5&do=1.5+remove+5&do=3+crash+1&do=3+crash+2&t=6")
    assert [label.endswith("not in the cluster") for label in members(page)] == [*[False] * 4, True]
    page.keyboard.press("5")
    expect(page.locator("#chosen h2")).to_have_text("n5, not in the cluster")
    assert violations(page, "#screen") == []
    go(page, 2.9)  # there is still a leader, which would refuse
    offered = page.locator("#chosen > .acts button:enabled:visible")
    expect(offered).to_have_text(["stop", "cut power", "cut off", "slow disk", "snapshot"])
    go(page, 6)


def test_a_member_that_has_missed_its_removal_is_outside_too(lab, open_page):
    page = open_page(link(lab, [*THREE, (1, "cut 3"), (1.5, "remove 3"), (2, "crash 1")], 5))
    expect(page.locator("#ring .member.outside")).to_contain_text("n3")


def test_a_paused_run_stays_paused_while_a_scene_is_set(lab, open_page):
    page = open_page(link(lab, THREE, 3), animated=True)
    act(page, 1, "cut off")
    expect(page.locator(".link.cut")).to_have_count(2)
    write(page, "x=1")
    expect(page.locator("#requests")).to_have_text("Client to n1: write x=1 → waiting")
    expect(page.locator("#play")).to_have_text("play")
    expect(page.locator("#clock")).to_have_text("3.00 s")
    assert members(page)[0] == "n1, leader in term 2, log to 3, committed 2"


def test_a_message_can_be_dropped_at_the_moment_at_which_it_is_sent(lab, open_page):
    page = open_page(link(lab, THREE, 2.9))
    page.get_by_role("tab", name="Messages").click()
    while not page.locator("#messages .flies").count():
        page.locator("#event-next").dispatch_event("click")
    page.get_by_role("button", name="drop the message").first.click()
    expect(page.get_by_role("cell", name="lost: you dropped it")).to_be_visible()


def test_a_refusal_is_not_repeated_for_the_next_command_of_that_moment(lab, open_page):
    page = open_page(link(lab, [*THREE, (2, "add 4")], 2.01))
    page.get_by_role("button", name="add n5").click()
    expect(page.get_by_role("alert")).to_contain_text("Another membership change is in progress.")
    act(page, 2, "stop")
    expect(page.get_by_role("button", name="n2, stopped")).to_be_visible()
    expect(page.get_by_role("alert")).to_be_hidden()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("width", [1280, 375])
@pytest.mark.parametrize("texts", [("color=green", "color=red"), ("abcdefghijkl=123456789012",)], ids=len)
def test_an_entry_shows_its_whole_command(lab, open_page, width, texts):
    writes = [(2, f"put {text.replace('=', ' ')}") for text in texts]
    page = open_page(link(lab, [*THREE, *writes], 3), width=width)
    for text in texts:
        expect(page.locator(".logs .entry", has_text=text)).to_have_count(3)
    assert page.evaluate(OVERLAPS) + hidden(page, ".logs :is(.entry, .machine)") == []
    older = page.get_by_role("button", name="older entries")
    while older.is_visible():
        older.click()
    expect(page.get_by_role("button", name="entry 1 of term 1")).to_have_count(3)


def test_the_advice_on_a_wrong_write_is_about_the_field(lab, open_page):
    page = open_page(link(lab, THREE, 3))
    page.keyboard.press("1")
    for text in ("x=hello world", "x=1.5", "<b>=1", "=1", "x=1=2", "hello"):
        write(page, text)
        expect(page.get_by_role("alert")).to_contain_text("To write, type name=value, such as x=1.")
        page.get_by_label("name=value").fill("two words")
        act(page, 1, "read")
        expect(page.get_by_role("alert")).to_contain_text("To read, type a name, such as x.")
    write(page, " hello = world ")
    expect(page.locator("#requests")).to_contain_text("write hello=world")
    expect(page.get_by_role("alert")).to_be_hidden()


def test_actions_that_a_change_in_the_past_has_discarded_can_be_restored(lab, open_page):
    page = open_page(link(lab, [*THREE, (2, "crash 2"), (3, "put x 1")], 1))
    act(page, 1, "read")
    expect(page.locator("#caption")).to_have_text("Your change has discarded 2 later actions.")
    page.get_by_role("button", name="Undo").click()
    expect(page.locator("#caption")).to_contain_text("Free play")
    go(page, 4)
    expect(page.get_by_role("button", name="n2, stopped")).to_be_visible()


def test_a_new_run_has_as_many_members_and_none_of_the_actions(lab, open_page):
    page = open_page(link(lab, [*THREE, (2, "crash 2")], 3))
    page.get_by_role("button", name="new run").click()
    expect(page).to_have_url(re.compile(r"#seed=\d+&do=0\+cluster\+3&until"))
    expect(page.locator("#ring .member:not(.stopped)")).to_have_count(3)


def test_a_phone_lists_several_messages_with_their_buttons(lab, open_on_phone):
    commands = [(0, "cluster 5"), (0.05, "time_out 1"), (1.9, "put x 1")]
    page = open_on_phone(link(lab, commands, 1.905), width=390, height=844)
    page.get_by_role("tab", name="Messages").dispatch_event("click")
    page.locator("#messages").scroll_into_view_if_needed()
    expect(page.get_by_role("button", name="drop the message")).to_have_count(4)
    assert hidden(page, "#messages button") == []


def test_the_field_advances_only_if_the_write_was_sent(lab, open_page):
    page = open_page(link(lab, THREE, 3))
    field = page.get_by_label("name=value")
    act(page, 1, "write")
    expect(page.locator("#requests")).to_contain_text("write x=1")
    expect(field).to_have_value("x=2")
    page.route("**/advance", lambda route: route.abort())
    act(page, 1, "write")
    expect(page.get_by_role("alert")).to_contain_text("The lab is not responding")
    expect(field).to_have_value("x=2")
    open_page.errors.clear()  # the browser reports the failed request too
