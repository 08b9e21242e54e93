"""Runs a Kubernetes API server on loopback, and is a client of it."""

import json
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from http.client import HTTPSConnection
from pathlib import Path
from ssl import SSLContext
from typing import Any

from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import HOST, MemberProcess, PortReservation
from tests.polling import PATIENCE

API_SERVER = "kube-apiserver"
KUBECONFIG = "kubeconfig"
"""The file with which Kubernetes' programs find the API server."""
RETRY_SECONDS = 0.05
PAGE = 100
"""Number of objects in one response to a list."""
OPEN = {
    "apiVersion": "abac.authorization.kubernetes.io/v1beta1",
    "kind": "Policy",
    "spec": {
        "group": "system:unauthenticated",
        **{"apiGroup": "*", "resource": "*", "namespace": "*", "nonResourcePath": "*"},
    },
}
"""A policy that allows everything without a login."""


class Api:
    """A client of the API server, for any number of threads."""

    def __init__(self, port: int, ssl: SSLContext) -> None:
        self._port, self._ssl = port, ssl
        self._idle: list[HTTPSConnection] = []

    def connection(self) -> HTTPSConnection:
        return HTTPSConnection(HOST, self._port, timeout=PATIENCE, context=self._ssl)

    def close(self) -> None:
        for connection in self._idle:
            connection.close()

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Return the answer. Repeat the request while the store has no leader."""
        deadline = time.monotonic() + PATIENCE
        repeated = False
        while True:
            status, answer = self.once(method, path, body)
            if status < 400 or (repeated and (method, status) in {("POST", 409), ("DELETE", 404)}):
                return answer
            assert status in (429, 500, 503, 504), f"{method} {path}: {status} {answer}"
            assert time.monotonic() < deadline, f"{method} {path}: still {status} {answer}"
            repeated = True
            time.sleep(RETRY_SECONDS)

    def once(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Return status and content of one answer."""
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self.connection()
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        text = None if body is None else json.dumps(body)
        connection.request(method, path, text, {"Content-Type": kind})
        response = connection.getresponse()
        answer = response.read()
        self._idle.append(connection)
        return response.status, json.loads(answer) if answer[:1] == b"{" else answer

    def list_all(self, path: str) -> dict[str, Any]:
        """Return all objects by name, fetched page by page."""
        found: dict[str, Any] = {}
        more = ""
        while True:
            page = self.call("GET", f"{path}?limit={PAGE}{more}")
            assert len(page["items"]) <= PAGE
            found |= {each["metadata"]["name"]: each for each in page["items"]}
            if not (token := page["metadata"].get("continue")):
                return found
            more = f"&continue={token}"

    def watch(self, path: str, revision: str) -> Iterator[tuple[str, Any]]:
        """Yield the type and the object of each event after `revision`.

        The API server ends all watches when it has lost its own, so this continues with a new one.
        """
        while True:
            with closing(self.connection()) as connection:
                connection.request("GET", f"{path}?watch=true&resourceVersion={revision}")
                response = connection.getresponse()
                while response.status == 200 and (line := response.readline()):
                    event = json.loads(line)
                    revision = event["object"]["metadata"]["resourceVersion"]
                    yield event["type"], event["object"]
            time.sleep(RETRY_SECONDS)


@asynccontextmanager
async def api_server(directory: Path, endpoints: Sequence[str], *flags: str) -> AsyncIterator[Api]:
    """Run an API server whose etcd has these endpoints."""
    certificates = DemoCertificates(directory)
    ports = PortReservation()
    port = ports.take()
    certificate, key = certificates.server.cert_file, certificates.server.key_file
    policy = directory / "policy.json"
    policy.write_text(json.dumps(OPEN))
    command = [
        API_SERVER,
        f"--etcd-servers={','.join(f'http://{endpoint}' for endpoint in endpoints)}",
        *(f"--bind-address={HOST}", f"--advertise-address={HOST}", f"--secure-port={port}"),
        *(f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}"),
        *(f"--service-account-key-file={certificate}", f"--service-account-signing-key-file={key}"),
        f"--service-account-issuer=https://{HOST}:{port}",
        *("--authorization-mode=ABAC", f"--authorization-policy-file={policy}"),
        # Endpoints of services must not be on loopback.
        *("--service-cluster-ip-range=10.0.0.0/24", "--endpoint-reconciler-type=none"),
        *flags,
    ]
    cluster = {"server": f"https://{HOST}:{port}", "certificate-authority": str(certificates.authority.file)}
    context = {"clusters": [{"name": "test", "cluster": cluster}], "users": [{"name": "test", "user": {}}]}
    context |= {"contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}
    (directory / KUBECONFIG).write_text(json.dumps({**context, "current-context": "test"}))
    ssl = certificates.context(protocols=())
    process = MemberProcess("apiserver", command, directory, port, "", ssl)
    process.start()
    try:
        await process.wait_serving(2 * PATIENCE, "/readyz")
        with closing(Api(port, ssl)) as api:
            yield api
    finally:
        process.kill()
        ports.close()
