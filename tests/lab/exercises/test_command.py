"""`oarlock lab exercises` and `oarlock lab check`, as a learner uses them."""

import subprocess
import sys

import pytest

from oarlock.cli import run
from oarlock.lab.exercises import process
from oarlock.lab.exercises.process import verdicts_on
from tests.lab.exercises.solutions import RIGHT, WRONG, file_with


@pytest.mark.processes
def test_the_file_is_written_once_and_all_its_functions_are_empty(tmp_path, capsys):
    file = tmp_path / "my_raft.py"
    assert run(["lab", "exercises", str(file)]) == 0
    assert run(["lab", "check", str(file)]) == 0
    output = capsys.readouterr().out
    assert output.count("not written yet") == 14
    assert output.endswith("0 of 14 functions pass. Next: handle_term.\n")
    file.write_text("mine")
    assert run(["lab", "exercises", str(file)]) == 2
    assert "already exists" in capsys.readouterr().err
    assert file.read_text() == "mine"


@pytest.mark.lengthy
@pytest.mark.processes
def test_a_complete_solution_passes_alone_and_together(tmp_path, capsys):
    file = tmp_path / "my_raft.py"
    file.write_text(file_with(**{name: right[0] for name, right in RIGHT.items()}))
    assert run(["lab", "check", str(file)]) == 0
    output = capsys.readouterr().out
    assert output.count(" runs\n") == 15
    assert output.endswith("14 of 14 functions pass. You have written Raft.\n")


@pytest.mark.processes
@pytest.mark.promise
@pytest.mark.parametrize(("encoding", "newline"), [("utf-8-sig", "\r\n"), ("utf-16", "\n")])
def test_a_failure_names_the_property_the_call_and_the_run(tmp_path, capsys, encoding, newline):
    file = tmp_path / "my_raft.py"
    file.write_text(file_with(grant_vote=WRONG["grant_vote"]["votes twice"][0]), encoding, newline=newline)
    assert run(["lab", "check", str(file)]) == 1
    output = capsys.readouterr().out
    assert "Violated: election safety. A term has at most one leader.\nn1 and n3 both lead term 2." in output
    assert "grant_vote(voted_for=1, candidate=3, up_to_date=True)\n    returned True, but the" in output
    assert "0.010 s  cut 1 3     The link between n1 and n3 is cut.\n" in output


@pytest.mark.processes
def test_a_file_with_only_the_first_ten_functions_is_checked_and_told_of_the_others(tmp_path, capsys):
    file = tmp_path / "my_raft.py"
    file.write_text(file_with(grant_vote=RIGHT["grant_vote"][0]).partition("def resets_timer")[0])
    assert run(["lab", "check", str(file)]) == 0
    output = capsys.readouterr().out
    assert output.count("not in the file") == 4
    assert "1 of 14 functions pass." in output


@pytest.mark.processes
def test_a_syntax_error_is_shown_with_its_line(tmp_path, capsys):
    file = tmp_path / "my_raft.py"
    file.write_text("\ndef majority(size)\n")
    assert run(["lab", "check", str(file)]) == 1
    assert f"{file}:2: SyntaxError: expected ':'.\n    def majority(size)\n" in capsys.readouterr().out


@pytest.mark.slow
def test_a_function_that_hangs_or_exits_does_not_keep_the_others_from_their_verdicts(monkeypatch):
    monkeypatch.setattr(process, "SECONDS_MAX", 3.0)
    source = file_with(
        handle_term="import time\ntime.sleep(60)",
        election_timeout="import os\nos._exit(7)",
        grant_vote="import sys\nreturn next(sys.stdin)",
        majority="import os\nos.write(1, b'noise')\nreturn size // 2 + 1",
    )
    verdicts = {verdict.name: verdict for verdict in verdicts_on(source)}
    assert verdicts["handle_term"].text == "The code was still running after 3 seconds."
    assert source.splitlines()[verdicts["handle_term"].line - 1] == "    time.sleep(60)"
    assert verdicts["election_timeout"].text == "Python exited with code 7."
    assert verdicts["grant_vote"].text.startswith("StopIteration")
    assert verdicts["majority"].status == "passed"


@pytest.mark.slow
def test_neither_the_server_nor_the_command_imports_what_runs_code():
    program = (
        "import sys, oarlock.lab.site, oarlock.lab.responses, oarlock.lab.exercises.process; "
        "sys.exit(bool({'oarlock.lab.without', 'oarlock.lab.exercises.learner'} & sys.modules.keys()))"
    )
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
