"""`oarlock check`: each verdict has its own exit code."""

import json
import re
from pathlib import Path

import pytest

from oarlock.cli.tools import check as command
from oarlock.linearizability import MODELS
from tests.cli.conftest import Oarlock

HEADER = '{"oarlock_history": 1, "model": "register"}\n'
WRITE = '{"client": 1, "key": "k", "call": 0, "return": 1, "op": "write", "args": ["a"]}\n'
READ = '{"client": 2, "key": "k", "call": 2, "return": 3, "op": "read", "result": "a"}\n'
STALE = '{"client": 2, "key": "k", "call": 2, "return": 3, "op": "read", "result": null}\n'


@pytest.fixture
def history(tmp_path: Path) -> Path:
    return tmp_path / "history.jsonl"


def test_a_good_history_exits_with_0(oarlock: Oarlock, history: Path) -> None:
    history.write_text(HEADER + WRITE + READ)
    assert oarlock("check", str(history)) == (0, "linearizable: 2 operations, 2 steps\n", "")


def test_a_history_may_come_on_standard_input(
    oarlock: Oarlock, monkeypatch: pytest.MonkeyPatch, history: Path
) -> None:
    history.write_text(HEADER + WRITE + READ)
    with history.open() as file:
        monkeypatch.setattr("sys.stdin", file)
        assert oarlock("check", "-") == (0, "linearizable: 2 operations, 2 steps\n", "")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
def test_a_history_is_read_in_any_marked_encoding(oarlock: Oarlock, history: Path, encoding: str) -> None:
    history.write_text(HEADER + WRITE + READ, encoding=encoding, newline="\r\n")
    assert oarlock("check", str(history)) == (0, "linearizable: 2 operations, 2 steps\n", "")


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (HEADER.encode("utf-16") + b"\0", "line 2 is not UTF-16-LE"),
        ((HEADER + WRITE.replace("k", "é")).encode("latin-1"), "line 2 is not UTF-8"),
        ((HEADER + "\n" * 100_000 + "é").encode("latin-1"), "line 100002 is not UTF-8"),
    ],
    ids=["cut short", "latin-1", "after many reads"],
)
def test_a_wrong_encoding_is_reported(oarlock: Oarlock, history: Path, data: bytes, cause: str) -> None:
    history.write_bytes(data)
    assert oarlock("check", str(history)) == (
        2,
        "",
        f"oarlock: {history}: {cause} text: save the file as UTF-8\n",
    )


def test_a_bad_history_exits_with_1_and_says_where(oarlock: Oarlock, history: Path) -> None:
    history.write_text(HEADER + WRITE + STALE)
    code, out, err = oarlock("check", str(history))
    assert (code, err) == (1, "")
    assert out.splitlines() == [
        "violation, key k: 1 of 2 operations can be put in order, "
        'then 2: read k → null (called 2, answered 3) fits nowhere; the state is "a"',
        "to see where it breaks, add --html page.html",
    ]


def test_an_undecided_history_exits_with_3(oarlock: Oarlock, history: Path) -> None:
    writes = [
        json.dumps({"client": n, "call": 0, "return": 100, "op": "write", "args": [n]}) for n in range(40)
    ]
    refused = '{"client": "c", "call": 0, "return": 9, "op": "cas", "args": ["never", ""], "result": false}'
    reads = [
        json.dumps({"client": "r", "call": 200 + n, "return": 200 + n, "op": "read", "result": n})
        for n in (1, 2)
    ]
    history.write_text(HEADER + "\n".join([*writes, refused, *reads]))
    code, out, err = oarlock("check", str(history), "--timeout", "100ms")
    assert (code, err) == (3, "")
    assert out.startswith("undecided after ")


def test_the_page_is_written(oarlock: Oarlock, history: Path, tmp_path: Path) -> None:
    history.write_text(HEADER + WRITE + STALE)
    page = tmp_path / "page.html"
    code, out, _ = oarlock("check", str(history), "--html", str(page))
    assert (code, out.splitlines()[-1]) == (1, f"page: {page}")
    assert "<svg" in page.read_text()
    assert "history.jsonl" in page.read_text()


def test_json_has_the_verdict_and_the_operation_that_does_not_fit(oarlock: Oarlock, history: Path) -> None:
    history.write_text(HEADER + WRITE + STALE)
    code, out, _ = oarlock("check", str(history), "-w", "json")
    result = json.loads(out)
    assert (code, result["verdict"], result["model"], result["operations"]) == (1, "violation", "register", 2)
    (partition,) = result["partitions"]
    assert partition["blocked"] == "2: read k → null (called 2, answered 3)"
    assert (partition["ordered"], partition["states"]) == (1, ['"a"'])


def test_the_model_can_be_chosen(oarlock: Oarlock, history: Path) -> None:
    history.write_text('{"oarlock_history": 1}\n' + WRITE)
    code, out, err = oarlock("check", str(history))
    assert (code, out) == (2, "")
    assert "choose one of" in err
    assert "with --model" in err
    assert oarlock("check", str(history), "--model", "register")[0] == 0
    code, _, err = oarlock("check", str(history), "--model", "lock")
    assert code == 2
    problem = "write: a lock has the operations acquire, release and holder, not 'write'"
    assert err == f"oarlock: {history}: line 2: {problem}\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "empty: a history begins with"),
        ("{}\n", "line 1: invalid"),
        (HEADER + "\n" + "nonsense\n", "line 3: invalid"),
        (HEADER + "x" * (3 << 20), "line 2: longer than 1,048,576 bytes"),
    ],
)
def test_a_file_that_is_not_a_history_exits_with_2_and_one_line(
    oarlock: Oarlock, history: Path, text: str, message: str
) -> None:
    history.write_text(text)
    code, out, err = oarlock("check", str(history))
    assert (code, out) == (2, "")
    assert err.startswith(f"oarlock: {history}: {message}")
    assert err.count("\n") == 1


def test_files_that_cannot_be_read_or_written_exit_with_2(
    oarlock: Oarlock, history: Path, tmp_path: Path
) -> None:
    assert oarlock("check", str(history)) == (2, "", f"oarlock: {history}: No such file or directory\n")
    assert oarlock("check", str(tmp_path)) == (2, "", f"oarlock: {tmp_path}: Is a directory\n")
    history.write_text(HEADER)
    page = tmp_path / "no" / "page.html"
    code, out, err = oarlock("check", str(history), "--html", str(page))
    assert (code, out, err) == (2, "", f"oarlock: {page}: No such file or directory\n")


def test_the_option_offers_every_model() -> None:
    assert sorted(MODELS) == sorted(command.MODELS)


GUIDE = Path(__file__).resolve().parents[3] / "docs" / "guide" / "check-a-history.md"


def test_the_guide_shows_what_the_command_prints(
    oarlock: Oarlock, history: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blocks = re.findall(r"^```(\w+)\n(.*?)^```", GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    monkeypatch.chdir(history.parent)
    history.write_text(next(text for kind, text in blocks if kind == "json"))
    (line,) = next(text for kind, text in blocks if kind == "sh").splitlines()
    code, out, _ = oarlock(*line.split()[1:])
    printed = [text for kind, text in blocks if kind == "text"]
    assert (code, out) == (1, printed[0])


def test_the_program_in_the_guide_prints_what_the_guide_says(capsys: pytest.CaptureFixture[str]) -> None:
    blocks = re.findall(r"^```(\w+)\n(.*?)^```", GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    exec(next(text for kind, text in blocks if kind == "python"), {})
    assert capsys.readouterr().out == [text for kind, text in blocks if kind == "text"][1]
