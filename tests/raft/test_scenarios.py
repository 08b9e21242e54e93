"""Stories of small clusters as transcripts, with commands on the lines that begin with ``> ``.

The lines below each command say what happened. After an intended change of behaviour, run ``pytest
tests/raft/test_scenarios.py --rewrite`` and review the difference.
"""

from pathlib import Path

import pytest

from tests.raft.stage import Stage

SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))


def perform(script: str) -> str:
    """Return the script with its current output. Empty lines and lines with ``#`` are kept."""
    stage = Stage()
    result: list[str] = []
    for line in script.splitlines():
        if line.startswith("#") or not line.strip():
            result.append(line)
        elif line.startswith("> "):
            result.append(line)
            if line.startswith("> cluster "):
                _, _, size, *settings = line.split()
                stage = Stage(int(size), **dict(map(setting, settings)))
            else:
                result.extend("  " + happened for happened in stage.perform(line[2:]))
    return "\n".join(result) + "\n"


def setting(text: str) -> tuple[str, float]:
    """Read a setting of the cores' `Config`, as in ``> cluster 3 lease_reads=1``."""
    key, value = text.split("=")
    return key, float(value) if "." in value else int(value)


@pytest.mark.parametrize("path", SCENARIOS, ids=[path.stem for path in SCENARIOS])
def test_the_transcript_is_up_to_date(path: Path, rewrite: bool) -> None:
    written = path.read_text()
    happened = perform(written)
    if rewrite:
        path.write_text(happened)
    else:
        assert happened == written


def test_there_are_transcripts() -> None:
    assert len(SCENARIOS) >= 6
