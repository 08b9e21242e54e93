"""The arguments that kubeadm writes into etcd's static pod start a member, and the pod's probes pass."""

from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import HOST, OARLOCK, MemberProcess, PortReservation, http_get
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes

NODE = "127.0.0.3"
"""Stands for the address of the node, at which other members would reach this one."""
ARGUMENTS = """
    --advertise-client-urls=https://{node}:{client}
    --cert-file={pki}/server.pem
    --client-cert-auth=true
    --data-dir={data}
    --initial-advertise-peer-urls=https://{node}:{peer}
    --initial-cluster=node1=https://{node}:{peer}
    --key-file={pki}/server.key
    --listen-client-urls=https://127.0.0.1:{client},https://{node}:{client}
    --listen-metrics-urls=http://127.0.0.1:{probe}
    --listen-peer-urls=https://{node}:{peer}
    --name=node1
    --peer-cert-file={pki}/peer.pem
    --peer-client-cert-auth=true
    --peer-key-file={pki}/peer.key
    --peer-trusted-ca-file={pki}/ca.pem
    --snapshot-count=10000
    --trusted-ca-file={pki}/ca.pem
"""
HEALTH = ("/health?exclude=NOSPACE&serializable=true", "/health?serializable=false")
CHECKS = ("/livez", "/readyz")
RELEASES = {
    # kubeadm 1.30 asks for the pages of HEALTH; 1.34 asks for those of CHECKS, with both releases of etcd.
    "3.5": (
        "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s",
        (*HEALTH, *CHECKS),
    ),
    "3.6": ("--feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s", CHECKS),
}
"""Release of etcd → its own arguments, and the pages that the probes ask for."""


@pytest.mark.parametrize("release", RELEASES)
async def test_a_static_pod_of_kubeadm_runs_a_member(tmp_path: Path, release: str) -> None:
    more, probes = RELEASES[release]
    certificates = DemoCertificates(tmp_path)
    ports = PortReservation()
    client, peer, probe = (ports.take() for _ in range(3))
    arguments = f"{ARGUMENTS} {more}".format(
        node=NODE, client=client, peer=peer, probe=probe, pki=tmp_path, data=tmp_path / "data"
    )
    member = MemberProcess("node1", [*OARLOCK, *arguments.split()], tmp_path, probe, "")
    member.start()
    try:
        for page in probes:
            await member.wait_ready(page=page)
        assert (await http_get(probe, "/metrics"))[0] == 200
        async with Client(f"{HOST}:{client}", ssl=certificates.context(), timeout=PATIENCE) as store:
            await store.put("/registry/pods/a", "b")
        assert member.terminate() == 0
        assert "has no effect" not in member.log_file.read_text()
    finally:
        member.kill()
        ports.close()
