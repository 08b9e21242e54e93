"""`oarlock lab check` plays a failure in the lab. `tests.lab.check_site` checks the static site's editor."""

import re
import subprocess
import sys

import pytest
from playwright.sync_api import expect

from tests.lab.browser.reader import LAPTOPS, PHONE, hidden
from tests.lab.exercises.solutions import COUNTS_OLD_TERMS, file_with

pytestmark = pytest.mark.peers


@pytest.fixture
def failure(tmp_path):
    """The address at which `oarlock lab check` shows three wrong functions."""
    file = tmp_path / "my_raft.py"
    file.write_text(
        file_with(
            grant_vote="print('<b>hi</b>')\nreturn up_to_date",
            majority="return size // 0",
            new_commit_index=COUNTS_OLD_TERMS,
        )
    )
    command = [sys.executable, "-m", "oarlock", "lab", "check", str(file), "--lab", "--no-browser"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield next(found[0] for line in process.stdout if (found := re.search(r"http://\S+", line)))
        finally:
            process.terminate()
        assert process.wait() == 1


@pytest.mark.lengthy
def test_a_failure_is_played_with_its_deciding_call_the_variables_and_all_logs(open_page, failure):
    page = open_page(failure)
    outcome = page.locator("#outcome")
    expect(outcome).to_contain_text("3. Granting a vote: violates election safety")
    expect(outcome).to_contain_text("<b>hi</b>")
    expect(outcome).to_contain_text("cut 1 3: The link between n1 and n3 is cut.")
    expect(page.locator("#violation")).to_contain_text("n1 and n3 both lead term 2")
    expect(page.locator("#ring .member.leader")).to_have_count(2)
    page.get_by_role("button", name="go to the call").click()
    expect(page.locator("#violation")).to_be_hidden()
    expect(page.locator("#story")).to_contain_text("Your grant_vote(voted_for=1, candidate=3")
    page.get_by_role("button", name="5. Counting a majority").click()
    expect(outcome).to_contain_text("ZeroDivisionError")

    page.get_by_role("button", name="3. Granting a vote").click()
    page.get_by_role("button", name="1. Terms").click()  # not written yet
    expect(page.locator("#caption")).to_contain_text("A cluster with Oarlock's own rules.")
    expect(page.locator("#violation")).to_be_hidden()

    page.set_viewport_size({"width": 1366, "height": 768})
    page.get_by_role("button", name="8. The commit rule").click()
    expect(outcome).to_contain_text("This result is unsafe. Entry 3 is from an earlier term")
    page.get_by_role("button", name="n5★").click()
    variables = page.get_by_role("table", name="Variables of n5 (leader)")
    expect(variables.get_by_role("row", name="currentTerm")).to_have_text("currentTerm5")
    expect(variables.get_by_role("row", name="matchIndex[]")).to_contain_text("n1: 0, n2: 0, n3: 0, n4: 0")
    expect(page.locator(".logs tbody tr")).to_have_count(5)
    for width, height in LAPTOPS:
        page.set_viewport_size({"width": width, "height": height})
        assert hidden(page, "#outcome :is(h2, button), #violation, .member .body, .logs .entry, #play") == []
    page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
    page.evaluate("dispatchEvent(new Event('resize')); document.querySelector('main').scrollIntoView()")
    assert hidden(page, "#violation, .member .body, #play") == []
    page.select_option("#speed", "0.02")
    page.get_by_role("button", name="play again").click()
    expect(page.locator("#play")).to_have_text("pause")
    expect(page.locator("#speed")).to_have_value("0.02")
    assert hidden(page, ".member .body") == []


def test_the_local_lab_has_no_editor_and_takes_no_code(open_page, lab):
    page = open_page(f"{lab}#exercises")
    expect(page.locator("#outcome")).to_contain_text("oarlock lab check my_raft.py")
    page.get_by_role("button", name="5. Counting a majority").click()
    expect(page.locator("#outcome")).to_contain_text("say how many members have to agree")
    expect(page.locator("#editor")).to_be_hidden()
    assert page.request.post(f"{lab}check", data=[file_with(), "file", []]).status == 404
    page.select_option("#lesson", "cluster 3")
    expect(page.locator("#exercises")).to_be_hidden()
    expect(page.locator("#rules")).to_have_text("all rules enabled")
