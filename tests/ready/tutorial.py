"""Follows docs/start.md and the guides to operating it, with one network namespace and directory per host.

Run it in an empty directory with ``unshare --map-root-user --net --mount``, so that it reaches no other
network. It uses the `oarlock` and `python` on the PATH. Only `scp` is replaced, by a local copy.
"""

import os
import re
import shlex
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from oarlock.runtime.startup import unfinished
from oarlock.runtime.status import Status

DOCS = Path(__file__).parents[2] / "docs"
TUTORIAL = (DOCS / "start.md").read_text()
OTHER_SECTIONS = re.compile("## (The etcd server|Take back a mistake)")
"""The last sections of some guides, whose commands have their own tests."""
GUIDES = "".join(
    OTHER_SECTIONS.split((DOCS / f"guide/{page}.md").read_text())[0]
    for page in ("ready-member", "members", "backup", "recover")
)
BLOCK = re.compile(r"^ *```(\w+)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
LINES = {
    line.partition("#")[0].strip().replace("d.toml", "a.toml").replace("10.0.0.4:", "10.0.0.1:")
    for kind, code in BLOCK.findall(TUTORIAL + GUIDES)
    # The commands for the data directory of a `Replica` have their own tests.
    if kind == "sh" and "replica status data " not in code
    for line in code.splitlines()
}
"""The commands. Those that copy or use the file of the new host d are written for a, like all others."""
HOSTS = {name: f"10.0.0.{number}" for number, name in enumerate("abcd", 1)}
PATIENCE = 90

unused = set(LINES)
namespaces: dict[str, int] = {}
members: dict[str, subprocess.Popen[bytes]] = {}


def step(beginning: str, host: str = "a") -> str:
    """Return the tutorial's shortest command with this beginning, adapted to a host."""
    line = min((line for line in LINES if line.startswith(beginning)), key=len)
    unused.discard(line)
    return line.replace("a.toml", f"{host}.toml").replace("10.0.0.1:", f"{HOSTS[host]}:")


def words(line: str, host: str) -> list[str]:
    return shlex.split(f"nsenter --net=/proc/{namespaces[host]}/ns/net {line}" if host else line)


def run(line: str, host: str = "", *, ok: bool | None = True) -> str:
    done = subprocess.run(
        words(line, host), cwd=host or ".", capture_output=True, text=True, timeout=PATIENCE
    )
    output = done.stdout + done.stderr
    print(f"{host}$ {line[:200]}\n{output[-2000:]}", end="")
    assert ok in (None, done.returncode == 0)
    return output


def spawn(line: str, log: str, host: str = "") -> subprocess.Popen[bytes]:
    with open(f"{log}.log", "ab") as file:
        return subprocess.Popen(words(line, host), cwd=host or ".", stdout=file, stderr=file)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def logged(word: str) -> list[str]:
    text = "".join(path.read_text() for path in Path().glob("*.log"))
    return re.findall(rf"^{word} (\S+)\n", text, re.MULTILINE)


def create_disk(name: str) -> None:
    """Use memory where that is allowed: the tutorial's timeouts must not depend on a busy disk."""
    Path(name).mkdir()
    run(f"mount -t tmpfs disk {name}", ok=None)


def create_host(name: str) -> None:
    create_disk(name)
    namespaces[name] = pid = spawn("unshare --net sleep 900", name).pid
    wait_until(lambda: os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net"))
    run(f"ip link add name to-{name} up master lan type veth peer name eth0 netns {pid}")
    for line in ("link set lo up", "link set eth0 up", f"address add {HOSTS[name]}/24 dev eth0"):
        run(f"ip {line}", name)


def copy_file(name: str) -> None:
    _, source, target = step("scp", name).split()
    assert target == f"{HOSTS[name]}:"
    shutil.copy(source, name)


def start(names: str) -> None:
    for name in names:
        copy_file(name)
        members[name] = spawn(step("oarlock replica serve --config", name), name, name)


def wipe(names: str) -> None:
    for name in names:
        members[name].kill()
        members[name].wait()
        run(f"find {name} -mindepth 1 -delete")


def status_of(host: str) -> Status:
    page = run("curl -sS --noproxy * http://127.0.0.1:7201/status", host)
    return msgspec.json.decode(page, type=Status)


def wait_for_voters(names: str) -> str:
    """Wait until the members vote and nothing is pending, and return the leader."""
    roles: dict[str, str] = {}

    def settled() -> bool:
        time.sleep(0.5)  # each attempt starts an interpreter
        status = run(step("oarlock replica status"), ok=None)
        roles.clear()
        roles.update(re.findall(r"7101: (\w) \(\w+\), (leader|follower), term [1-9]", status))
        # A busy machine slows disks down and pauses processes, and both warnings last for minutes.
        warnings = re.findall("(?:WARNING|CRITICAL)(?!.*(?:disk|was paused)).*", status)
        return sorted(roles) == sorted(names) and "leader" in roles.values() and not warnings

    wait_until(settled)
    wait_until(lambda: not unfinished([status_of(name) for name in names]))
    return next(name for name, role in roles.items() if role == "leader")


def produce(batch: str, count: int = 20) -> subprocess.Popen[bytes]:
    return spawn("python producer.py " + " ".join(f"{batch}{n}" for n in range(count)), "producer")


def check_delivery(producer: subprocess.Popen[bytes]) -> None:
    assert producer.wait(PATIENCE) == 0
    wait_until(lambda: set(logged("queued")) <= set(logged("sent")))


def start_workers() -> list[subprocess.Popen[bytes]]:
    return [spawn(step("python worker.py"), f"worker{number}") for number in (1, 2)]


def stop(processes: list[subprocess.Popen[bytes]]) -> list[int]:
    for process in processes:
        process.terminate()
    return [process.wait(PATIENCE) for process in processes]


def one_member() -> None:
    create_disk("oarlock.data")
    member = spawn(step("oarlock replica serve"), "laptop")
    wait_until(lambda: "accepts clients" in Path("laptop.log").read_text())
    run(step("python producer.py ann"))
    member.kill()
    member.wait()
    member, worker = spawn(step("oarlock replica serve"), "laptop"), spawn(step("python worker"), "worker1")
    wait_until(lambda: logged("sent") == ["ann@example.org", "bob@example.org"])
    assert "leader" in run("oarlock replica status", ok=None)
    stop([worker])
    assert stop([member]) == [0]


def nothing_is_readable_without_a_file() -> None:
    run(step("oarlock replica init").replace("cluster", "other"))
    assert "certificate" in run("oarlock replica list --config other/admin.toml", ok=False)
    trusting = "--endpoints https://10.0.0.1:7101 --cacert cluster/client.toml"
    assert "needs a token" in run(f"oarlock replica list {trusting}", ok=False)
    assert "may not administer" in run("oarlock replica backup not.backup", ok=False)
    run("curl -sS --noproxy * http://10.0.0.1:7201/metrics", ok=False)


def restore(names: str, options: str = "") -> None:
    for name in names:
        copy_file(name)
        shutil.copy("mail.backup", name)
        run(step("oarlock replica restore", name) + options, name)
    start(names)
    wait_for_voters(names)


def recover_without_a_backup() -> None:
    """Lose b and d for good, continue with a, and add b again."""
    wipe("d")  # so that a has each acknowledged item
    assert produce("recovered").wait(PATIENCE) == 0
    wipe("b")
    assert stop([members["a"]]) == [0]
    assert "Last entry: term" in run(step("oarlock member recover --data-dir a.data --dry-run"), "a")
    run(step("cp"), "a")
    run(step("oarlock member recover"), "a")
    start("a")
    add = step("oarlock replica add b")
    earlier = add.replace(f"b={HOSTS['b']}", f"c={HOSTS['c']}")
    assert "c.toml is the file of an earlier member: delete it" in run(earlier, ok=False)
    for name in "bcd":
        Path(f"cluster/{name}.toml").unlink()
    run(add)
    start("b")
    wait_for_voters("ab")
    workers = start_workers()
    wait_until(lambda: set(logged("queued")) <= set(logged("sent")))
    stop(workers)


def main() -> None:
    os.environ["PYTHONUNBUFFERED"] = "1"
    for kind, code in BLOCK.findall(TUTORIAL):
        if kind == "python":
            Path(code.split()[1]).write_text(code)
    for line in ("link set lo up", "link add lan up type bridge", "address add 10.0.0.100/24 dev lan"):
        run(f"ip {line}")
    run("ip link set lan address 02:00:00:00:00:01")
    for name in HOSTS:
        create_host(name)
    one_member()

    run(step("oarlock replica init"))
    start("abc")
    os.environ.update([step("export").split()[1].split("=")])
    leader = wait_for_voters("abc")
    run(step("python producer.py cy"))
    assert re.search(r"mail \| queue \| +1 ", run(step("oarlock replica list")))
    run(step("oarlock replica locks"))
    nothing_is_readable_without_a_file()

    workers, producer = start_workers(), produce("failover", 500)
    wait_until(lambda: logged("queued"))
    members[leader].kill()
    print("killed the leader after", len(logged("queued")), "items")
    check_delivery(producer)
    start(leader)

    wipe(leader := wait_for_voters("abc"))
    start(leader)
    check_delivery(produce("wiped"))
    wait_for_voters("abc")

    run(step("oarlock replica add d"))
    start("d")
    wait_for_voters("abcd")
    run(step("oarlock replica remove"))
    assert members["c"].wait(PATIENCE) == 0

    run(step("oarlock replica renew"))
    for name in "abd":
        old = ssl.get_server_certificate((HOSTS[name], 7101))
        copy_file(name)
        new = ssl.get_server_certificate((HOSTS[name], 7101))
        assert old != new
        assert new in Path(f"cluster/{name}.toml").read_text()
    wipe("d")  # so that peers have to connect with the new certificates
    start("d")
    check_delivery(produce("renewed"))
    wait_for_voters("abd")

    stop(workers)
    assert produce("saved").wait(PATIENCE) == 0
    run(step("oarlock replica backup"))
    wipe("abcd")
    shutil.copy("mail.backup", "a")
    copy_file("a")
    hosts = "--initial-cluster " + ",".join(f"{name}=https://{HOSTS[name]}:7001" for name in "abd")
    assert hosts in run(step("oarlock replica restore"), "a", ok=False)  # c must not return
    restore("abd", f" {hosts}")
    workers = start_workers()
    check_delivery(produce("restored"))
    assert len(logged("queued")) == 580
    assert len(set(logged("sent"))) == len(logged("sent")) == 583

    wipe("abcd")
    restore("abd", f" {hosts}")
    check_delivery(produce("moved"))  # by the same workers
    wipe("a")
    start("a")
    wait_for_voters("abd")
    stop(workers)
    recover_without_a_backup()
    assert len(logged("queued")) == 620
    assert stop([members[name] for name in "ab"]) == [0, 0]
    assert not unused, unused


if __name__ == "__main__":
    main()
