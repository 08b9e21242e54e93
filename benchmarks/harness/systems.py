"""Starts three-member clusters of Oarlock or etcd, with or without TLS and access control."""

import argparse
import asyncio
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path

from harness.meters import cpu_seconds
from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import HOST, OARLOCK, TIMEOUT, MemberProcess, PortReservation, ProcessCluster


@dataclass(frozen=True)
class System:
    """A server that takes etcd's flags."""

    name: str
    program: tuple[str, ...]
    http_port: bool = False
    """Whether to move HTTP to a port of its own, which lets etcd use its faster gRPC server with TLS."""


def etcd_program(executable: Path) -> tuple[str, ...]:
    return (str(executable.absolute()), "--log-level", "error")


def in_turn[T](systems: list[T], round_number: int) -> list[T]:
    """Return the order for a round, so that each system goes first in turn."""
    first = round_number % len(systems)
    return systems[first:] + systems[:first]


def executable(text: str) -> Path:
    """Parse a command-line argument that names a program."""
    if not (found := shutil.which(text)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return Path(found).absolute()


def checkout(text: str) -> Path:
    """Parse a command-line argument that names another checkout of Oarlock."""
    directory = Path(text).resolve()
    if not (directory / "src/oarlock").is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a checkout of Oarlock: it has no src/oarlock")
    return directory


def in_checkout(directory: Path, command: tuple[str, ...] = OARLOCK) -> tuple[str, ...]:
    """Return a command that runs a Python `command` with the Oarlock of another checkout."""
    return ("env", f"PYTHONPATH={directory / 'src'}", *command)


@asynccontextmanager
async def connect(cluster: ProcessCluster, member: MemberProcess) -> AsyncIterator[Channel]:
    channel = Channel(HOST, member.client_port, ssl=cluster.ssl)
    try:
        await channel.connect()
        yield channel
    finally:
        await channel.close()


async def status_of(cluster: ProcessCluster, member: MemberProcess) -> rpc_pb2.StatusResponse:
    async with connect(cluster, member) as channel:
        response = await channel.unary("/etcdserverpb.Maintenance/Status", b"", timeout=TIMEOUT)
    return rpc_pb2.StatusResponse.FromString(response)


async def leader_of(cluster: ProcessCluster) -> MemberProcess:
    """Wait until all running members agree on a leader, and return the leader."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline and (members := [each for each in cluster.members if each.running]):
        with suppress(RpcError):
            statuses = [await status_of(cluster, member) for member in members]
            for member, own in zip(members, statuses, strict=True):
                if all(status.leader == own.header.member_id for status in statuses):
                    return member
        await asyncio.sleep(0.05)
    raise OarlockError("\n".join(["no leader was elected", *(each.log_tail(5) for each in cluster.members)]))


@dataclass(frozen=True)
class Target:
    """A running cluster, as a load sees it."""

    cluster: ProcessCluster
    leader: MemberProcess
    tls: DemoCertificates | None

    def client(self) -> Client:
        return Client(self.leader.endpoint, ssl=self.cluster.ssl, timeout=TIMEOUT)

    def cpu_seconds(self) -> float:
        """Return the CPU time of all members."""
        for member in self.cluster.members:
            if not member.running:
                raise OarlockError(f"member {member.name} has exited\n{member.log_tail()}")
        return sum(cpu_seconds(member.pid) for member in self.cluster.members)


@asynccontextmanager
async def running(system: System, directory: Path, secure: bool) -> AsyncIterator[Target]:
    """Run a new cluster. If it is `secure`, it uses mutual TLS everywhere and has access control enabled."""
    tls = DemoCertificates(directory / "certificates") if secure else None
    cluster = ProcessCluster(directory, program=system.program, tls=tls)
    with closing(PortReservation()) as ports, closing(cluster):
        if system.http_port:
            for member in cluster.members:
                member.command += ["--listen-client-http-urls", f"https://{HOST}:{ports.take()}"]
        cluster.start()
        target = Target(cluster, await leader_of(cluster), tls)
        if secure:
            await _enable_access_control(target)
        yield target


async def _enable_access_control(target: Target) -> None:
    """Make the client certificate's user an ordinary one, because root bypasses the permission checks."""
    async with target.client() as client:
        for name in ("root", "client"):
            await client.user_add(name, None)
            await client.role_add(name)
            await client.user_grant_role(name, name)
        await client.role_grant("client", "READWRITE", b"\x00", range_end=b"\xff")
        await client.auth_enable()
        try:
            await client.put(b"\xff", b"")
        except RpcError as error:
            if error.code != StatusCode.PERMISSION_DENIED:
                raise
        else:
            raise OarlockError("access control is not in effect: a forbidden put succeeded")
