"""Every command and flag in a ready member's advice exists for it, and its manual lists them."""

import ast
import re
from collections.abc import Iterator

import pytest
import yaml
from msgspec.structs import astuple

from oarlock import Replica
from oarlock.cli.replica.commands import replica_command
from oarlock.host.advice import GENERAL, READY_MEMBER, Wording, worded_for, wording
from oarlock.library.config_files import ClientFile, MemberFile
from oarlock.raft import Configuration
from oarlock.transport.joining import member_for
from oarlock.wire.handshake import Join
from tests.test_docs import ROOT, blocks, check_command

SOURCE = ROOT / "src/oarlock"
PACKAGES = "batteries host library machine monitoring node raft ready runtime storage tls transport wire"
ELSEWHERE = (
    "node/force_flag.py",
    "host/concurrency/background.py",
    "host/advice.py",
    "library/backup/roll_forward.py",
    "library/member/sql_requests.py",
    "library/past/past.py",
    "monitoring/status_pages.py",
    "ready/dashboard/",
    "ready/stuck_queues.py",
    "ready/tie_breaker.py",
)
"""A flag of the server, advice for uWSGI, the wording of each product, and the flags of other commands."""
ALARMS = ("oarlock alarm", "oarlock compaction")
"""Only the key-value store raises alarms."""
COMMANDS = ("replica ", "inspect", "member recover", "member replace")
"""The last three work on any member's data directory."""


def messages() -> Iterator[str]:
    """Yield the strings in all code that a ready member runs, except docstrings."""
    paths = [path for name in PACKAGES.split() for path in (SOURCE / name).rglob("*.py")]
    for path in (*paths, SOURCE / "errors.py", SOURCE / "cli/replica/cluster.py"):
        if path.relative_to(SOURCE).as_posix().startswith(ELSEWHERE):
            continue
        nodes = list(ast.walk(ast.parse(path.read_text())))
        skipped = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
        skipped |= {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
        for node in nodes:
            if isinstance(node, ast.JoinedStr):
                yield "".join(part.value if isinstance(part, ast.Constant) else "X" for part in node.values)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in skipped:
                yield node.value


def check(text: str) -> None:
    for arguments in re.findall(r"`oarlock ([^`]*)`", text):
        assert arguments.startswith(COMMANDS), text
        if not arguments.startswith("replica X"):  # That part of the message is computed.
            check_command(arguments)
    for flag in re.findall(r"(?<![\w-])--[a-z][a-z-]+", re.sub(r"`oarlock [^`]*`", "", text)):
        check_command(f"replica serve {flag}")


@pytest.mark.slow
def test_every_command_and_flag_in_the_advice_exists_for_a_ready_member() -> None:
    advice = [text for text in messages() if " " in text and not any(alarm in text for alarm in ALARMS)]
    assert sum("`oarlock " in text for text in advice) > 20
    for text in (*advice, *astuple(READY_MEMBER)):
        check(text)
    rules = yaml.safe_load((ROOT / "deploy/prometheus-rules.yaml").read_text())["groups"][1]["rules"]
    for rule in rules:
        check(rule["annotations"]["description"])


@pytest.mark.parametrize(
    "text",
    ["run `oarlock member add`", "use `--join URL`", "use --endpoints", "`oarlock replica list --all`"],
)
def test_advice_for_the_server_is_detected(text: str) -> None:
    with pytest.raises(AssertionError):
        check(text)


def test_advice_that_names_a_command_for_the_server_s_members_also_names_the_call_of_a_replica() -> None:
    parts = [each for each in astuple(GENERAL) if "`oarlock member " in each]
    assert parts
    for part in parts:
        [name] = re.findall(r"`Replica\.(\w+)`", part)
        assert hasattr(Replica, name), part


def test_each_part_of_the_wording_is_used_and_differs_for_a_ready_member() -> None:
    source = "".join(path.read_text() for name in PACKAGES.split() for path in (SOURCE / name).rglob("*.py"))
    assert set(re.findall(r"(?:wording\(\)|\bwords)\.(\w+)", source)) >= set(Wording.__struct_fields__)
    assert all(
        general != ready for general, ready in zip(*map(astuple, (GENERAL, READY_MEMBER)), strict=True)
    )


def test_advice_is_worded_where_it_is_made_and_leaves_the_user_s_text_alone() -> None:
    join = Join(version_oldest=1, version_newest=1, name="`oarlock doctor`", peer_urls=())
    with worded_for(READY_MEMBER):
        reason = member_for(Configuration(), join).reason
    assert reason.endswith("'`oarlock doctor`': add it first with `oarlock replica add`")
    assert wording() is GENERAL
    assert member_for(Configuration(), join).reason.endswith("`oarlock member add` or `Replica.add_member`")


def test_the_reference_lists_every_command_and_key() -> None:
    page = (ROOT / "docs/reference/ready-member.md").read_text()
    assert set(re.findall(r"^\| `oarlock replica ([\w-]+)", page, re.MULTILINE)) == set(
        replica_command.commands
    )
    keys = re.findall(r"^\| `([a-z_]+)` \|", page, re.MULTILINE)
    assert keys == [*MemberFile.__struct_fields__, *ClientFile.__struct_fields__]


@pytest.mark.parametrize("name", ["compose-replica.yaml", "kubernetes-replica.yaml"])
def test_the_guide_has_the_commands_that_the_test_of_the_containers_follows(name: str) -> None:
    commands = re.findall(r"^#   (.*?)(?:    #.*)?$", (ROOT / "deploy" / name).read_text(), re.MULTILINE)
    assert "\n".join([*commands, ""]) in blocks(ROOT / "docs/guide/containers.md", "sh")
