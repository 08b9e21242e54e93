"""The page as one file, opened from the disk with the network off."""

import gzip
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from oarlock.cli import run as oarlock
from oarlock.lab.export import render_page, write_page
from oarlock.lab.play import play
from tests.lab.browser.conftest import Pages
from tests.lab.browser.reader import go, leader, link, members
from tests.lab.browser.test_page import STORMY
from tests.lab.test_recording import SEED

pytestmark = pytest.mark.peers

HOSTILE = "</script><script>document.title = 'taken'</script><img src=x onerror=\"document.title = 'taken'\">"


@pytest.mark.lengthy
def test_a_saved_run_plays_to_its_end_offline(lab: str, open_page: Pages, tmp_path: Path) -> None:
    page = open_page(link(lab, STORMY, 4.9))
    with page.expect_download() as download:
        page.get_by_role("button", name="save").click()
    file = tmp_path / "run.html"
    download.value.save_as(file)
    page.locator("#end").click()
    at_the_end = members(page)
    go(page, 1)
    first_leader = leader(page)
    saved = open_page(file.as_uri(), animated=True)
    go(saved, 17.6)
    saved.select_option("#speed", "5")
    saved.locator("#play").click()
    expect(saved.locator("#clock")).to_have_text("18.00 s")
    expect(saved.locator("#play")).to_have_text("play")
    assert members(saved) == at_the_end
    go(saved, 1)
    assert leader(saved) == first_leader


def test_a_saved_lesson_opens_at_its_step_and_has_its_code(
    lab: str, open_page: Pages, tmp_path: Path
) -> None:
    page = open_page(f"{lab}#lesson=transfer&step=2")
    with page.expect_download() as download:
        page.get_by_role("button", name="save").click()
    download.value.save_as(tmp_path / "run.html")
    page.goto((tmp_path / "run.html").as_uri())
    page.get_by_role("button", name="‹ Back").click()
    page.get_by_role("button", name="Transfer leadership to n2").click()
    page.get_by_role("button", name="Show the code").click()
    expect(page.locator("#code h2")).to_have_text("n1 starts to transfer leadership to n2.")


def test_markup_in_a_run_stays_text(open_page: Pages, tmp_path: Path) -> None:
    run: dict[str, Any] = play([(0, "cluster 3")], 3)
    run["title"] = HOSTILE
    run["events"] += [
        [3, "log", 1, 3, [[2, "command", HOSTILE]]],
        [3, "story", 1, HOSTILE, HOSTILE],
        [3, "client", 1, {"member": 1, "text": HOSTILE, "outcome": HOSTILE}],
    ]
    write_page(run, tmp_path / "run.html")
    page = open_page((tmp_path / "run.html").as_uri())
    expect(page.locator("#caption")).to_have_text(HOSTILE)
    go(page, 3)
    expect(page.locator("#story li").last).to_contain_text(HOSTILE)
    assert page.title() == "Oarlock lab"
    assert page.locator("img").count() == 0


def test_a_minute_with_its_page_is_small() -> None:
    page = render_page(play([(0, "cluster 5"), (5, "put x 1"), (20, "crash 2")], 60))
    assert len(gzip.compress(page.encode())) < 150_000


def test_a_recorded_simulation_plays_offline(open_page: Pages, tmp_path: Path) -> None:
    file = tmp_path / "run.html"
    assert oarlock(["sim", "replay", str(SEED), "--html", str(file)]) == 0
    page = open_page(file.as_uri())
    expect(page.locator("#caption")).to_have_text(f"Simulation {SEED}")
    go(page, 3)
    assert leader(page)
