"""Discovers servers through DNS SRV records (RFC 2782).

The standard library resolves only addresses, so this module needs dnspython, which is imported on first use.
"""

import re

from oarlock.errors import NotAvailable, UsageError
from oarlock.host.extras import needs_extra

SECONDS = 5.0
"""Timeout for one lookup, across all name servers."""
RECORDS_MAX = 100
"""Maximum number of SRV records per lookup: more than any cluster needs."""
_HOST = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")


def find_servers(service: str, domain: str) -> list[tuple[str, int]]:
    """Return the host and port of each server of a service, in order of preference. Blocks.

    Args:
        service: A name such as "etcd-server", for the records of ``_etcd-server._tcp.DOMAIN``.

    Returns:
        An empty list if the domain has no such records.

    Raises:
        UsageError: The lookup failed, or the records are unusable.
    """
    try:
        from dns.exception import DNSException, Timeout
        from dns.name import root
        from dns.rdtypes.IN.SRV import SRV
        from dns.resolver import (
            NXDOMAIN,
            NoAnswer,
            NoNameservers,
            NoResolverConfiguration,
            get_default_resolver,
        )
    except ImportError:
        raise UsageError(needs_extra("discovery through DNS", "discovery")) from None
    name = f"_{service}._tcp.{domain}"
    try:
        answer = get_default_resolver().resolve(name, "SRV", lifetime=SECONDS, search=True)
    except NXDOMAIN, NoAnswer:
        return []
    except Timeout:
        raise NotAvailable(f"no name server has answered for {name} within {SECONDS:g} s") from None
    except (NoNameservers, NoResolverConfiguration) as error:
        raise NotAvailable(f"cannot look up {name}: {error}") from None
    except (DNSException, ValueError) as error:
        raise UsageError(f"cannot look up {name}: {error}") from None
    # The target "." means that the domain does not have this service.
    found = [record for record in answer if isinstance(record, SRV) and record.target != root]
    if len(found) > RECORDS_MAX:
        raise UsageError(f"{name} has {len(found)} records, but at most {RECORDS_MAX} are accepted")
    found.sort(key=lambda record: (record.priority, -record.weight, record.target, record.port))
    servers = [(record.target.to_text(omit_final_dot=True), record.port) for record in found]
    for host, port in servers:
        if not (_HOST.fullmatch(host) and port):
            raise UsageError(f"{name} names {host}:{port}, which is not a host and a port")
    return servers
