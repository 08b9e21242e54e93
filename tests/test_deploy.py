"""The files in `deploy` start members with settings that exist and fit together."""

import configparser
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from oarlock.host.addresses import is_loopback
from oarlock.server.processes import ProcessCluster, http_get
from oarlock.server.settings import load_settings
from tests.polling import PATIENCE, comes_true
from tests.test_docs import ROOT, blocks

DEPLOY = ROOT / "deploy"
KUBERNETES = ROOT / "docs/guide/server/kubernetes.md"


def test_the_unit_starts_a_member_of_the_cluster_in_the_guide(tmp_path: Path) -> None:
    unit = configparser.ConfigParser(interpolation=None)
    unit.read(DEPLOY / "oarlock.service")
    service = unit["Service"]
    [settings_file] = blocks(ROOT / "docs/guide/server/services.md", "toml")
    (tmp_path / "oarlock.toml").write_text(settings_file)
    command = service["ExecStart"].replace("%l", "a").replace("%S", "/var/lib").replace("/etc", str(tmp_path))
    program, command_name, *flags = command.split()
    assert (Path(program).name, command_name) == ("oarlock", "serve")
    settings = load_settings(flags, {})
    assert settings.warnings == ()
    assert [name for name, _ in settings.initial_cluster] == ["a", "b", "c"]
    assert settings.data_dir == Path("/var/lib") / service["StateDirectory"]
    assert (service["Type"], service["RestartPreventExitStatus"]) == ("notify", "2")


def test_the_members_in_the_compose_file_form_a_cluster() -> None:
    compose = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    assert {f"data-{name}" for name in compose["services"]} == set(compose["volumes"])
    for name, service in compose["services"].items():
        command_name, *flags = service["command"].split()
        assert command_name == "serve"
        settings = load_settings(flags, service["environment"])
        assert settings.warnings == ()
        assert settings.name == name
        assert dict(settings.initial_cluster) == {
            each: (f"http://{each}:2380",) for each in compose["services"]
        }
        assert settings.advertise_client_urls == (f"http://{name}:2379",)
        assert set(settings.host_whitelist) == {"127.0.0.1", "localhost", *compose["services"]}
        assert service["volumes"] == [f"data-{name}:{settings.data_dir}"]
    tags = [service.get("image", name) for name, service in compose["services"].items() if "build" in service]
    assert len(set(tags)) == len(tags)


def test_the_image_starts_a_member_on_loopback() -> None:
    lines = dict(
        line.split(" ", 1) for line in (DEPLOY / "Dockerfile").read_text().splitlines() if " " in line
    )
    command_name, *flags = yaml.safe_load(lines["CMD"])
    assert command_name == "serve"
    settings = load_settings(flags, {})
    assert str(settings.data_dir) == lines["VOLUME"]
    addresses = [address for each in settings.listening.values() for address in each]
    assert all(is_loopback(address.host) for address in addresses)
    ports = {address.port for address in addresses}
    assert ports | {7001, 7101, 7201} == set(map(int, lines["EXPOSE"].split()))


def test_the_container_in_the_guide_listens_on_its_published_port() -> None:
    [commands] = [
        each for each in blocks(ROOT / "docs/guide/server/services.md", "sh") if "docker run" in each
    ]
    options, _, flags = commands.replace("\\\n", "").partition(" oarlock serve ")
    settings = load_settings(flags.split(), {})
    [address] = settings.listen_client
    assert address.host == "0.0.0.0"
    assert f"--publish 127.0.0.1:{address.port}:{address.port} " in options
    assert f":{settings.data_dir}" in options
    assert "127.0.0.1" in settings.host_whitelist


def test_the_shop_gets_its_variables_and_a_name_that_lists_all_members() -> None:
    needed = set(re.findall(r'environ\["(\w+)"\]', (DEPLOY / "shop/shop.py").read_text()))
    for member in yaml.safe_load((DEPLOY / "shop/compose.yaml").read_text())["services"].values():
        assert member["environment"].keys() == needed
        assert member["environment"]["JOIN"] == f"http://{member['networks']['default']['aliases'][0]}:7001"
    service, pods, _ = yaml.safe_load_all((DEPLOY / "shop/kubernetes.yaml").read_text())
    [container] = pods["spec"]["template"]["spec"]["containers"]
    variables = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    assert variables.keys() == needed
    assert variables["JOIN"] == f"http://{service['metadata']['name']}:7001"
    assert (service["spec"]["clusterIP"], service["spec"]["publishNotReadyAddresses"]) == ("None", True)


def test_the_pods_of_the_shop_avoid_each_other_and_can_be_probed() -> None:
    _, pods, _ = yaml.safe_load_all((DEPLOY / "shop/kubernetes.yaml").read_text())
    pod = pods["spec"]["template"]
    [[rule]] = pod["spec"]["affinity"]["podAntiAffinity"].values()
    assert rule["podAffinityTerm"]["labelSelector"]["matchLabels"] == pod["metadata"]["labels"]
    [container] = pod["spec"]["containers"]
    assert container["livenessProbe"]["httpGet"] == {"path": "/livez", "port": 7201}
    assert {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}} in container["env"]


def test_the_pods_in_kubernetes_form_a_cluster() -> None:
    documents = list(yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text()))
    [members] = [each for each in documents if each["kind"] == "StatefulSet"]
    services = {each["metadata"]["name"]: each["spec"] for each in documents if each["kind"] == "Service"}
    spec = members["spec"]
    name, pod = members["metadata"]["name"], spec["template"]["spec"]
    [container] = pod["containers"]
    addresses = {
        f"{name}-{number}": f"{name}-{number}.{spec['serviceName']}" for number in range(spec["replicas"])
    }
    for member, host in addresses.items():
        command_name, *flags = [word.replace("$(POD_NAME)", member) for word in container["args"]]
        assert command_name == "serve"
        settings = load_settings(flags, {})
        assert settings.warnings == ()
        assert settings.name == member
        assert settings.advertise_client_urls == (f"http://{host}:2379",)
        assert dict(settings.initial_cluster) == {
            each: (f"http://{other}:2380",) for each, other in addresses.items()
        }
        assert [str(settings.data_dir)] == [volume["mountPath"] for volume in container["volumeMounts"]]
    startup = container["startupProbe"]
    assert startup["httpGet"] == container["livenessProbe"]["httpGet"]
    assert startup["periodSeconds"] * startup["failureThreshold"] >= 3600
    assert services[spec["serviceName"]]["publishNotReadyAddresses"]
    assert all(each["selector"] == spec["selector"]["matchLabels"] for each in services.values())


def test_the_members_in_the_guide_to_kubernetes_accept_only_certificates(tmp_path: Path) -> None:
    [settings_file] = blocks(KUBERNETES, "toml")
    (tmp_path / "oarlock.toml").write_text(settings_file)
    settings = load_settings(["--name", "a", "--config-file", str(tmp_path / "oarlock.toml")], {})
    assert settings.warnings == ()
    assert all(address.tls for address in (*settings.listen_client, *settings.listen_peer))
    assert settings.client_tls.client_cert_auth
    assert settings.peer_tls.client_cert_auth
    external = yaml.safe_load(blocks(KUBERNETES, "yaml")[0])["etcd"]["external"]
    assert list(settings.advertise_client_urls) == external["endpoints"][:1]


@pytest.mark.peers
@pytest.mark.skipif(shutil.which("kubeadm") is None, reason="kubeadm is not in the PATH: CI installs it")
def test_kubeadm_accepts_the_files_in_the_guide_and_starts_a_member(tmp_path: Path) -> None:
    def kubeadm(*arguments: str) -> None:
        environment = {**os.environ, "KUBEADM_INIT_DRYRUN_DIR": str(tmp_path)}
        command = ["kubeadm", *arguments, "--config", str(tmp_path / "kubeadm.yaml")]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE)
        assert done.returncode == 0, done.stderr

    external, patch, pod = blocks(KUBERNETES, "yaml")
    (tmp_path / "kubeadm.yaml").write_text(external)
    kubeadm("config", "validate")
    (tmp_path / "etcd+json.yaml").write_text(patch)
    (tmp_path / "kubeadm.yaml").write_text(pod.replace("/etc/kubernetes/patches", str(tmp_path)))
    kubeadm("config", "validate")
    kubeadm("init", "phase", "etcd", "local", "--dry-run")
    [manifest] = tmp_path.rglob("etcd.yaml")
    [container] = yaml.safe_load(manifest.read_text())["spec"]["containers"]
    program, command_name, *flags = container["command"]
    assert (program, command_name) == ("oarlock", "serve")
    assert load_settings(flags, {}).warnings == ()
    assert container["image"].startswith("registry.example/oarlock")
    assert container["securityContext"] == {"runAsUser": 0}


def test_kubeadm_can_compare_the_tag_of_the_image_with_the_version_of_etcd() -> None:
    """`kubeadm upgrade` aborts on a tag that is no semantic version, and skips a pod with a newer one."""
    image = yaml.safe_load(blocks(KUBERNETES, "yaml")[1])[0]["value"]
    assert re.fullmatch(r"[0-2]\.\d+\.\d+", image.partition(":")[2])


def queries(*, for_ready_members: bool) -> list[str]:
    """Return the queries of the alerts and panels that are for all members, or only for ready ones."""
    groups = yaml.safe_load((DEPLOY / "prometheus-rules.yaml").read_text())["groups"]
    panels = json.loads((DEPLOY / "grafana-dashboard.json").read_text())["panels"]
    row = [panel["title"] for panel in panels].index("Ready members")
    panels = panels[row + 1 :] if for_ready_members else panels[:row]
    alerts = [rule["expr"] for rule in groups[for_ready_members]["rules"]]
    return alerts + [target["expr"] for panel in panels for target in panel.get("targets", ())]


def metrics_in(expressions: list[str]) -> set[str]:
    return set(re.findall(r"\b(?:etcd|oarlock|grpc|process)_\w+(?={)", " ".join(expressions)))


@pytest.mark.peers
@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not in the PATH: CI installs it")
def test_promtool_accepts_all_queries_and_sees_the_alerts_fire(tmp_path: Path) -> None:
    expressions = [*queries(for_ready_members=False), *queries(for_ready_members=True)]
    rules = [
        {"record": f"query_{number}", "expr": each.replace("$__rate_interval", "1m")}
        for number, each in enumerate(expressions)
    ]
    (tmp_path / "queries.yaml").write_text(yaml.safe_dump({"groups": [{"name": "all", "rules": rules}]}))
    for arguments in (
        ("check", "rules", DEPLOY / "prometheus-rules.yaml", tmp_path / "queries.yaml"),
        ("test", "rules", ROOT / "tests/ready/alerts.yaml"),
    ):
        done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, timeout=PATIENCE)
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.peers
@pytest.mark.skipif(
    shutil.which("docker-compose") is None, reason="docker-compose is not in the PATH: CI installs it"
)
@pytest.mark.parametrize("name", ["compose.yaml", "compose-replica.yaml", "shop/compose.yaml"])
def test_compose_accepts_the_file(name: str) -> None:
    command = ["docker-compose", "--file", DEPLOY / name, "--profile", "admin", "config"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    assert set(yaml.safe_load(done.stdout)["services"]) - {"admin"} == set("abc")


@pytest.mark.processes
async def test_alerts_and_dashboard_use_metrics_that_members_have(tmp_path: Path) -> None:
    used = metrics_in(queries(for_ready_members=False))
    assert len(used) > 15

    async def have_all() -> None:
        pages = [(await http_get(member.client_port, "/metrics"))[1].decode() for member in cluster.members]
        assert not [name for name in sorted(used) if not any(f"\n{name}" in page for page in pages)]

    async with ProcessCluster(tmp_path, size=3, flags=("--unsafe-no-fsync",)) as cluster:
        await comes_true(have_all)  # Only a leader has the followers' lag, and a round trip needs a ping.
