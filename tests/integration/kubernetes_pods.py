"""Kubernetes' controllers and its scheduler, with leader elections, on a cluster of ours.

They create the pods of a deployment, and place them on a node that only exists as an object. Then they delete
the namespace with everything in it.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from oarlock.server.processes import HOST, MemberProcess, PortReservation
from tests.integration.kubernetes_api import KUBECONFIG, Api
from tests.polling import insist

PROGRAMS = ("kube-controller-manager", "kube-scheduler")
SPACE = {"cpu": "1000", "memory": "1000Gi", "pods": "10000"}
READY = {"type": "Ready", "status": "True", "reason": "Test", "message": "This node has no kubelet."}
LABELS = {"app": "test"}
NAMESPACE = "/api/v1/namespaces/pods"


@contextmanager
def controllers(directory: Path) -> Iterator[None]:
    """Run the controllers and the scheduler of the API server in `directory`, on loopback."""
    ports = PortReservation()
    processes = []
    for program in PROGRAMS:
        port = ports.take()
        command = [program, f"--kubeconfig={directory / KUBECONFIG}", f"--bind-address={HOST}"]
        command += [f"--secure-port={port}", "--leader-elect=true"]
        processes.append(MemberProcess(program, command, directory, port, ""))
    try:
        for process in processes:
            process.start()
        yield
        for process in processes:
            assert process.running, process.log_tail()
    finally:
        for process in processes:
            process.kill()
        ports.close()


def place_pods(api: Api, count: int, meanwhile: Callable[[], object]) -> None:
    """Let the controllers create pods, the scheduler place them, and the controllers delete them.

    Args:
        meanwhile: A function to call when a third of the pods have their place.
    """
    api.call("POST", "/api/v1/nodes", {"metadata": {"name": "node"}})
    status = {"capacity": SPACE, "allocatable": SPACE, "conditions": [READY]}
    api.call("PATCH", "/api/v1/nodes/node/status", {"status": status})
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "pods"}})
    pod = {"tolerations": [{"operator": "Exists"}], "containers": [{"name": "test", "image": "test"}]}
    template = {"metadata": {"labels": LABELS}, "spec": pod}
    deployment = {"replicas": count, "selector": {"matchLabels": LABELS}, "template": template}
    path = "/apis/apps/v1/namespaces/pods/deployments"
    api.call("POST", path, {"metadata": {"name": "test"}, "spec": deployment})

    def pods() -> list[Any]:
        return list(api.list_all(f"{NAMESPACE}/pods").values())

    def placed(wanted: int) -> None:
        assert sum("nodeName" in each["spec"] for each in pods()) >= wanted

    insist(lambda: placed(count // 3))
    meanwhile()
    insist(lambda: placed(count))
    api.call("DELETE", NAMESPACE)

    def gone() -> None:
        for each in pods():
            if "deletionTimestamp" in each["metadata"]:  # a kubelet would stop the pod, and then confirm that
                api.call("DELETE", f"{NAMESPACE}/pods/{each['metadata']['name']}", {"gracePeriodSeconds": 0})
        assert api.once("GET", NAMESPACE)[0] == 404

    insist(gone)
