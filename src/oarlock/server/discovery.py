"""Finds the members of a new cluster in DNS, for `--discovery-srv`.

The SRV records of ``_etcd-server-ssl._tcp.DOMAIN`` list https members, and those of
``_etcd-server._tcp.DOMAIN`` list http members. They replace `--initial-cluster`. A member only queries the
service that matches the scheme of its own peer URLs.
"""

import asyncio
import logging
from urllib.parse import urlsplit

from msgspec.structs import replace

from oarlock.errors import NotAvailable, UsageError
from oarlock.host.dns_srv import find_servers
from oarlock.host.lookups import look_up
from oarlock.node.suspect_data import remembered_peers, stored_suspicion
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.server.settings import Settings
from oarlock.storage import DataDir

_log = logging.getLogger("oarlock.server")

SERVICES = {"https": "etcd-server-ssl", "http": "etcd-server"}


async def with_members(settings: Settings) -> Settings:
    """Return the settings with the members found in DNS, if `--discovery-srv` is set.

    A member that already has data knows its cluster, and skips discovery.

    Raises:
        UsageError: Discovery failed, or this member is not in the result.
    """
    directory = settings.data_dir
    is_lost = stored_suspicion(directory) is not None
    if not settings.discovery_srv or (remembered_peers(directory) and not is_lost):
        return settings
    try:
        return await _discovered(settings)
    except UsageError as error:
        if is_lost or DataDir.identity(directory) is None:
            raise UsageError(f"--discovery-srv {settings.discovery_srv}: {error}") from None
        _log.warning(
            "--discovery-srv %s: %s. Using the members in the data directory", settings.discovery_srv, error
        )
        return settings


async def _discovered(settings: Settings) -> Settings:
    suffix = settings.discovery_srv_name and f"-{settings.discovery_srv_name}"
    # Only this member's schemes: a forged record must not downgrade a TLS member to plain text.
    schemes = {urlsplit(url).scheme for url in settings.advertise_peer_urls}
    services = {scheme: f"{name}{suffix}" for scheme, name in SERVICES.items() if scheme in schemes}
    found = await asyncio.gather(
        *(asyncio.to_thread(find_servers, name, settings.discovery_srv) for name in services.values())
    )
    urls = [
        f"{scheme}://{host}:{port}"
        for scheme, servers in zip(services, found, strict=True)
        for host, port in servers
    ]
    if not urls:
        raise NotAvailable(
            f"there are no SRV records for {' or '.join(services.values())}, the service of members with "
            f"URLs like {', '.join(settings.advertise_peer_urls)}"
        )
    if len(urls) > MEMBERS_MAX:
        raise UsageError(f"DNS names {len(urls)} members, but a cluster can have at most {MEMBERS_MAX}")
    own = [url for url in urls if url in settings.advertise_peer_urls] or [
        url for url in urls if await _is_one_of(url, settings.advertise_peer_urls)
    ]
    if len(own) != 1:
        raise (UsageError if own else NotAvailable)(  # its record may appear later
            f"{len(own) or 'none'} of the members {', '.join(urls)} can be reached at "
            f"{', '.join(settings.advertise_peer_urls)}, but one has to be this member: set "
            "--initial-advertise-peer-urls to its URL"
        )
    _log.info("discovered these members through DNS: %s", ", ".join(urls))
    # Named after their addresses, because the first log entry has to be the same on all members. Each one
    # publishes its own name later.
    cluster = tuple(sorted((urlsplit(url).netloc, (url,)) for url in urls))
    others = tuple(url for url in urls if url not in own)
    joins = settings.initial_cluster_state == "existing"
    return replace(
        settings, initial_cluster=cluster, advertise_peer_urls=tuple(own), join=others if joins else ()
    )


async def _is_one_of(url: str, others: tuple[str, ...]) -> bool:
    """Whether `url` matches one of `others` in scheme, port and resolved address."""
    parts = urlsplit(url)
    for other in map(urlsplit, others):
        same = (parts.scheme, parts.port) == (other.scheme, other.port)
        if same and await _addresses(parts.hostname or "") & await _addresses(other.hostname or ""):
            return True
    return False


async def _addresses(host: str) -> set[str]:
    try:
        found = await look_up(host, 0, None)
    except OSError:
        return set()
    return {str(place[0]) for *_, place in found}
