"""A Kubernetes API server that stores its objects in a cluster of ours, and a client that checks it.

The client creates, lists, changes and deletes objects, built-in ones and custom ones, and watches them. While
it creates the first ones, the leader is killed. The run fails if an object is lost, or a change is not seen::

    python -m tests.integration.kubernetes --objects 5000

Then Kubernetes' controllers and scheduler place pods. `--etcd PATH` runs etcd instead, to compare with.
Kubernetes' programs have to be in the PATH. They are in conda-forge's package `kubernetes-server`.
"""

import argparse
import asyncio
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from oarlock.cli.loadgen.failover import leader_endpoint
from oarlock.server.processes import OARLOCK, MemberProcess, ProcessCluster
from tests.integration.kubernetes_api import API_SERVER, Api, api_server
from tests.integration.kubernetes_pods import controllers, place_pods
from tests.integration.traffic import agreed_hash
from tests.polling import PATIENCE, insist
from tests.test_docs import ROOT

CLIENTS = 8
GROUP = "oarlock.example"
CUSTOM = {
    "metadata": {"name": f"boats.{GROUP}"},
    "spec": {
        "group": GROUP,
        "scope": "Namespaced",
        "names": {"plural": "boats", "singular": "boat", "kind": "Boat"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {
                    "openAPIV3Schema": {
                        "type": "object",
                        "properties": {
                            "data": {"type": "object", "additionalProperties": {"type": "string"}}
                        },
                    }
                },
            }
        ],
    },
}
"""The definition of a custom resource."""
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps", {"apiVersion": "v1", "kind": "ConfigMap"}
BOATS = f"/apis/{GROUP}/v1/namespaces/default/boats", {"apiVersion": f"{GROUP}/v1", "kind": "Boat"}
"""The path of the objects of a kind, and what each of them says about its kind."""


def exercise(
    api: Api, kind: tuple[str, dict[str, str]], count: int, meanwhile: Callable[[], object] = int
) -> None:
    """Create, list, change and delete objects, and check that a watch sees everything in order.

    Args:
        meanwhile: A function to call when a third of the objects are created.
    """
    path, says = kind
    names = [f"o{number}" for number in range(count)]
    revision = api.call("GET", path)["metadata"]["resourceVersion"]
    seen: dict[str, list[str]] = {name: [] for name in names}

    def watch() -> None:
        gone = 0
        for event, changed in api.watch(path, revision):
            if (name := changed["metadata"]["name"]) in seen:
                seen[name].append(f"{event} {changed['data']['value']}")
                gone += event == "DELETED"
            if gone == count:
                return

    def create(name: str) -> None:
        api.call("POST", path, {**says, "metadata": {"name": name}, "data": {"value": "1"}})

    def change(name: str) -> None:
        api.call("PATCH", f"{path}/{name}", {"data": {"value": "2"}})

    with ThreadPoolExecutor(CLIENTS + 1) as pool:
        watching = pool.submit(watch)
        list(pool.map(create, names[: count // 3]))
        done = pool.map(create, names[count // 3 :])
        meanwhile()
        list(done)
        assert set(names) <= set(api.list_all(path))
        list(pool.map(change, names))
        assert {each["data"]["value"] for name, each in api.list_all(path).items() if name in seen} == {"2"}
        list(pool.map(lambda name: api.call("DELETE", f"{path}/{name}"), names))
        assert not set(names) & set(api.list_all(path))
        watching.result(PATIENCE)
    assert [name for name, events in seen.items() if events != ["ADDED 1", "MODIFIED 2", "DELETED 2"]] == []


def define_boats(api: Api) -> None:
    """Define a custom resource, and wait until the API server serves it."""
    api.call("POST", DEFINITIONS, CUSTOM)

    def served() -> None:
        assert api.once("GET", BOATS[0])[0] == 200

    insist(served)


def create_members(api: Api) -> None:
    """Create what the manifests in `deploy` describe. Unknown fields and wrong values are refused."""
    texts = [(ROOT / "deploy" / name).read_text() for name in ("kubernetes.yaml", "kubernetes-replica.yaml")]
    for each in yaml.safe_load_all("\n---\n".join(texts)):
        version, kind = each["apiVersion"], each["kind"].lower()
        group = f"apis/{version}" if "/" in version else f"api/{version}"
        api.call("POST", f"/{group}/namespaces/default/{kind}s?fieldValidation=Strict", each)


async def leader_of(cluster: ProcessCluster) -> MemberProcess:
    leader = await leader_endpoint(cluster.endpoints)
    [found] = [member for member in cluster.members if member.endpoint == leader]
    return found


async def run(directory: Path, count: int, pods: int = 0, program: Sequence[str] = OARLOCK) -> None:
    """Store and change objects while the leader is killed.

    Args:
        count: Number of objects of each of two kinds.
        pods: Number of pods that Kubernetes' controllers and scheduler create and place.
    """
    began = time.monotonic()

    def done(what: str) -> None:
        print(f"{time.monotonic() - began:6.2f} s  {what}", flush=True)

    async with ProcessCluster(directory / "store", program=program, flags=("--unsafe-no-fsync",)) as cluster:
        done("three members serve")
        async with api_server(directory, cluster.endpoints) as api:
            done("the API server is ready")
            await asyncio.to_thread(create_members, api)
            await asyncio.to_thread(define_boats, api)
            killed = await leader_of(cluster)

            def restart() -> None:
                killed.kill()
                killed.start()

            # Both at once, because the API server delays the first objects of a new kind by two seconds.
            await asyncio.gather(
                asyncio.to_thread(exercise, api, CONFIG_MAPS, count, restart),
                asyncio.to_thread(exercise, api, BOATS, count),
            )
            done(f"2 x {count} objects were created, changed and deleted, and the leader was killed")
            if pods:
                await cluster.wait_ready()
                killed = await leader_of(cluster)
                with controllers(directory):
                    await asyncio.to_thread(place_pods, api, pods, killed.kill)
                killed.start()
                done(f"{pods} pods were created, placed and deleted, and the leader was killed")
        await cluster.wait_ready()
        await agreed_hash(cluster.endpoints)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--objects", type=int, default=2000, help="number of objects of each kind")
    parser.add_argument("--pods", type=int, default=100, help="number of pods for controllers and scheduler")
    parser.add_argument("--etcd", help="path of an etcd to run instead of Oarlock")
    parser.add_argument("--directory", type=Path, help="where to keep data and logs")
    options = parser.parse_args()
    if shutil.which(API_SERVER) is None:
        sys.exit(f"{API_SERVER} is not in the PATH")
    program = [options.etcd] if options.etcd else OARLOCK
    with tempfile.TemporaryDirectory() as temporary:
        directory = options.directory or Path(temporary)
        asyncio.run(run(directory, options.objects, options.pods, program))


if __name__ == "__main__":
    main()
