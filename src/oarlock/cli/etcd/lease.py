"""`oarlock lease …`: grants, renews, lists and revokes leases."""

import asyncio
import base64
from typing import Any

import click

from oarlock.cli.etcd.connection import ask, call, change, run_client
from oarlock.cli.failure import BAD_CONNECTION, Failure, exit_code
from oarlock.cli.flags import INT64, LEASE_ID, group
from oarlock.cli.options import client_options
from oarlock.cli.output import as_json, json_line, show
from oarlock.client import Client
from oarlock.client.lease import RENEWALS_PER_TTL
from oarlock.errors import RequestTimeout


@group("lease")
def lease_command() -> None:
    """Grant, renew and revoke leases.

    A key that was written with `put --lease` is deleted when its lease expires or is revoked.
    """


@lease_command.command("grant")
@click.argument("ttl", type=INT64)
@client_options()
def grant_command(ttl: int, **options: Any) -> None:
    """Grant a lease of TTL seconds, and print its ID."""
    response = ask(options, "Lease/LeaseGrant", TTL=ttl)
    flat = _flat(response, ID=response.ID, TTL=response.TTL, Error=response.error)
    show(options, response, f"lease {response.ID:016x} granted with TTL({response.TTL}s)\n", json=flat)


@lease_command.command("revoke")
@click.argument("lease_id", type=LEASE_ID, metavar="ID")
@client_options()
def revoke_command(lease_id: int, **options: Any) -> None:
    """Revoke a lease, and delete its keys."""
    change(options, "Lease/LeaseRevoke", f"lease {lease_id:016x} revoked\n", ID=lease_id)


@lease_command.command("timetolive")
@click.argument("lease_id", type=LEASE_ID, metavar="ID")
@click.option("--keys", is_flag=True, help="Also print the keys attached to the lease.")
@client_options()
def timetolive_command(lease_id: int, keys: bool, **options: Any) -> None:
    """Print a lease's remaining TTL."""
    with exit_code(BAD_CONNECTION):
        response = ask(options, "Lease/LeaseTimeToLive", ID=lease_id, keys=keys)
    if response.TTL == -1 and not response.grantedTTL:
        simple = b"lease %016x already expired\n" % response.ID
    else:
        left = (response.ID, response.grantedTTL, response.TTL)
        attached = b", attached keys([%s])" % b" ".join(response.keys) if keys else b""
        simple = b"lease %016x granted with TTL(%ds), remaining(%ds)" % left + attached + b"\n"
    times = {"id": response.ID, "ttl": response.TTL, "granted-ttl": response.grantedTTL}
    names = [base64.b64encode(key).decode() for key in response.keys]
    show(options, response, simple, json=_flat(response, **times, keys=names or None))


@lease_command.command("list")
@client_options()
def list_command(**options: Any) -> None:
    """List the IDs of all leases."""
    with exit_code(BAD_CONNECTION):
        response = ask(options, "Lease/LeaseLeases")
    ids = [lease.ID for lease in response.leases]
    simple = f"found {len(ids)} leases\n" + "".join(f"{lease_id:016x}\n" for lease_id in ids)
    show(options, response, simple, json=_flat(response, leases=[{"id": lease_id} for lease_id in ids]))


@lease_command.command("keep-alive")
@click.argument("lease_id", type=LEASE_ID, metavar="ID")
@click.option("--once", is_flag=True, help="Renew the lease once and exit.")
@client_options()
def keep_alive_command(lease_id: int, once: bool, **options: Any) -> None:
    """Keep renewing a lease, until it expires or is revoked."""

    def renewed(response: Any) -> None:
        simple = f"lease {response.ID:016x} keepalived with TTL({response.TTL})\n"
        show(options, response, simple, json=_flat(response, ID=response.ID, TTL=response.TTL))

    async def renew(client: Client) -> None:
        while True:
            try:
                response = await call(client, "Lease/LeaseKeepAlive", ID=lease_id)
            except RequestTimeout:
                continue  # the lease may still be alive, so try again
            if response.TTL <= 0:
                break
            renewed(response)
            await asyncio.sleep(response.TTL / RENEWALS_PER_TTL)
        if options["write_out"] == "simple":
            click.echo(f"lease {lease_id:016x} expired or revoked.")

    if not once:
        return run_client(renew, options)
    with exit_code(BAD_CONNECTION):
        response = ask(options, "Lease/LeaseKeepAlive", ID=lease_id)
    if response.TTL <= 0:
        raise Failure(f"lease {lease_id:x} does not exist or has expired", BAD_CONNECTION)
    renewed(response)


def _flat(response: Any, **rest: Any) -> str:
    """Format a lease response as JSON with the header's fields at the top level, as etcdctl does."""
    return json_line({**as_json(response.header), **rest})
