"""Runs the containers that a file in `deploy` describes, with their own commands and files, in namespaces.

Run it in an empty directory, inside the namespaces of `test_containers`, so that it reaches no other network.
A container has its own network and a read-only root, with its volume and its secrets. This machine's programs
stand in for the image, and a shared /etc/hosts for the name server. Compose gets IPv4, and Kubernetes IPv6.
"""

import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path

import yaml

from tests.polling import PATIENCE, insist

DEPLOY = Path(__file__).parents[2] / "deploy"
IMAGE = dict(re.findall(r"^([A-Z]+) (.*)", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE))
ENTRYPOINT = yaml.safe_load(IMAGE["ENTRYPOINT"])
APPLICATION = "import oarlock.sync; print(oarlock.sync.connect(request_timeout=60).counter('n').add('n'))"


@dataclass
class Container:
    command: list[str]
    volumes: dict[str, Path] = field(default_factory=dict)
    secrets: dict[str, Path] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)


def run(line: str) -> None:
    subprocess.run(shlex.split(line), check=True, timeout=PATIENCE)


class Engine:
    """Starts containers. Each start has a new address."""

    def __init__(self, prefix: str, suffix: str) -> None:
        self._prefix, self._suffix = prefix, suffix
        self._numbers = itertools.count(2)
        self.addresses: dict[str, str] = {}
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self._write_hosts()
        run("mount --bind hosts /etc/hosts")
        for line in (
            "link set lo up",
            "link add lan up type bridge",
            "link set lan address 02:00:00:00:00:01",
        ):
            run(f"ip {line}")
        run(f"ip address add {prefix}1{suffix} dev lan")

    def _write_hosts(self) -> None:
        lines = [f"{address} {host}\n" for host, address in self.addresses.items()]
        with open("hosts", "r+" if lines else "w") as file:  # It is never empty, so no lookup misses a name.
            file.write("".join(["127.0.0.1 localhost\n", *lines]))
            file.truncate()

    def start(self, host: str, container: Container) -> subprocess.Popen[bytes]:
        number = next(self._numbers)
        self.addresses[host] = address = f"{self._prefix}{number}"
        self._write_hosts()
        steps = [
            "read connected",
            "ip link set lo up && ip link set eth0 up",
            f"ip address add {address}{self._suffix} dev eth0",
            *self._mounts(Path(f"root{number}").absolute(), container),
        ]
        environment = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8", **container.environment}
        command = ["unshare", "--net", "--mount", "sh", "-ec", "\n".join(steps), "sh", *container.command]
        with open(f"{host}.log", "ab") as log:
            process = subprocess.Popen(
                command, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log
            )

        def has_network() -> None:
            assert os.readlink(f"/proc/{process.pid}/ns/net") != os.readlink("/proc/self/ns/net")

        insist(has_network)
        run(f"ip link add name to{number} up master lan type veth peer name eth0 netns {process.pid}")
        process.stdin.write(b"\n")
        process.stdin.close()
        self.running[host] = process
        return process

    def _mounts(self, root: Path, container: Container) -> list[str]:
        """Return the shell commands that build a container's file system, and run its command there."""
        steps = [f"mkdir {root}", f"mount -t tmpfs root {root}"]
        for each in Path("/").iterdir():
            if each.is_symlink():
                steps.append(f"cp -P {each} {root}")
            elif each.is_dir() and each.name not in ("run", "data", "sys") and os.access(each, os.X_OK):
                steps += [f"mkdir {root}{each}", f"mount --rbind {each} {root}{each}"]
        for target, source in {**container.volumes, **container.secrets}.items():
            inside = Path(f"{root}{target}")
            steps += [f"mkdir -p {inside.parent}", f"{'mkdir' if source.is_dir() else 'touch'} {inside}"]
            steps.append(f"mount --bind {source.absolute()} {inside}")
        read_only = ["", "/tmp", *container.secrets]
        steps += [f"mount -o remount,bind,ro {root}{each}" for each in read_only]
        return [*steps, f'exec chroot {root} "$@"']

    def output_of(self, container: Container) -> str:
        Path("task.log").unlink(missing_ok=True)
        code = self.start("task", container).wait(2 * PATIENCE)
        assert code in (0, 1)  # `status` may find the disk slow.
        return Path("task.log").read_text()

    def stop(self, host: str) -> None:
        self.running[host].terminate()
        assert self.running[host].wait(PATIENCE) == 0


def read(name: str) -> tuple[str, list[str]]:
    """Run the first command in the comment of a file. Return its text, and the other commands."""
    text = (DEPLOY / name).read_text()
    init, *commands = "\n".join(re.findall(r"^#   (.*)", text, re.MULTILINE)).replace("\\\n", "").splitlines()
    run(init)
    return text, commands


def volume(name: str) -> Path:
    Path(name).mkdir()
    return Path(name)


class Compose:
    def __init__(self) -> None:
        self.engine = Engine("10.0.0.", "/24")
        self._file = yaml.safe_load(read("compose-replica.yaml")[0])
        self.members = {name: self._container(name) for name in "abc"}
        self.admin = self._container("admin")

    def _container(self, name: str) -> Container:
        service, secrets = self._file["services"][name], self._file["secrets"]
        volumes = [each.split(":") for each in service.get("volumes", ())]
        return Container(
            [*service.get("entrypoint", ENTRYPOINT), *shlex.split(service["command"])],
            {target: volume(source) for source, target in volumes},
            {
                f"/run/secrets/{each['target']}": Path(secrets[each["source"]]["file"]).relative_to("..")
                for each in service["secrets"]
            },
            service.get("environment", {}),
        )

    def is_ready(self, host: str) -> bool:
        kind, *command = self._file["services"][host]["healthcheck"]["test"]
        assert kind == "CMD"
        network = f"--net=/proc/{self.engine.running[host].pid}/ns/net"
        return not subprocess.run(["nsenter", network, *command], capture_output=True).returncode


class Kubernetes:
    def __init__(self) -> None:
        self.engine = Engine("fd00::", "/64 nodad")
        text, commands = read("kubernetes-replica.yaml")
        for line in commands:
            if found := re.match(r"kubectl create secret generic (\S+)", line):
                directory = volume(found[1])
                for path in re.findall(r"--from-file +(\S+)", line):
                    shutil.copy(path, directory)
        [members] = [each for each in yaml.safe_load_all(text) if each["kind"] == "StatefulSet"]
        spec = members["spec"]
        self._pod = spec["template"]["spec"]
        [self._spec] = self._pod["containers"]
        names = [f"{members['metadata']['name']}-{number}" for number in range(spec["replicas"])]
        self.members = {f"{name}.{spec['serviceName']}.default.svc": self._container(name) for name in names}
        admin = {"OARLOCK_CLUSTER": Path("cluster/admin.toml").read_text()}
        self.admin = Container([*ENTRYPOINT, "replica", "status"], environment=admin)

    def _container(self, name: str) -> Container:
        secrets = {each["name"]: Path(each["secret"]["secretName"]) for each in self._pod["volumes"]}
        mounts = {each["mountPath"]: each["name"] for each in self._spec["volumeMounts"]}
        return Container(
            [*ENTRYPOINT, *(word.replace("$(POD_NAME)", name) for word in self._spec["args"])],
            {path: volume(f"{source}-{name}") for path, source in mounts.items() if source not in secrets},
            {path: secrets[source] for path, source in mounts.items() if source in secrets},
        )

    def is_ready(self, host: str) -> bool:
        ports = {each["name"]: each["containerPort"] for each in self._spec["ports"]}
        assert set(ports.values()) <= set(map(int, IMAGE["EXPOSE"].split()))
        for kind in ("startup", "liveness", "readiness"):
            probe = self._spec[f"{kind}Probe"]["httpGet"]
            connection = HTTPConnection(self.engine.addresses[host], ports[probe["port"]], timeout=2)
            try:
                connection.request("GET", probe["path"])
                if connection.getresponse().status != 200:
                    return False
            except OSError:
                return False
            finally:
                connection.close()
        return True


def main() -> None:
    deployment = {"compose": Compose, "kubernetes": Kubernetes}[sys.argv[1]]()
    engine, members = deployment.engine, deployment.members
    client = {"OARLOCK_CLUSTER": Path("cluster/client.toml").read_text()}
    application = Container(["python", "-c", APPLICATION], environment=client)

    def start(*hosts: str) -> None:
        def are_ready() -> None:
            assert all(map(deployment.is_ready, hosts))

        for host in hosts:
            engine.start(host, members[host])
        insist(are_ready)

    first, second, third = members
    start(*members)
    assert engine.output_of(application) == "1\n"

    engine.stop(first)
    start(first)  # at another address, with its volume
    engine.stop(second)
    shutil.rmtree(members[second].volumes[IMAGE["VOLUME"]])
    members[second].volumes[IMAGE["VOLUME"]].mkdir()
    start(second)  # at another address, without its data, which needs the vote of the first

    def is_whole() -> None:
        status = engine.output_of(deployment.admin)
        assert len(re.findall(r"\), (leader|follower), term", status)) == 3, status
        assert not re.search("file|certificate|membership change|data lost", status), status

    insist(is_whole)
    engine.stop(third)  # Only members with new addresses are left.
    assert engine.output_of(application) == "2\n"


if __name__ == "__main__":
    main()
