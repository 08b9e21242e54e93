"""DNS SRV discovery for `--discovery-srv`."""

from functools import cache

import click

from oarlock.errors import UsageError
from oarlock.host.dns_srv import find_servers

SERVICES = {"https": "etcd-client-ssl", "http": "etcd-client"}


@cache
def discover(domain: str, suffix: str, insecure: bool) -> tuple[str, ...]:
    """Return the client URLs in a domain's SRV records.

    Args:
        suffix: The value of `--discovery-srv-name`.
        insecure: Whether to include http endpoints.

    Raises:
        ClickException: The lookups failed or found no usable endpoint.
    """
    services = {scheme: f"{name}-{suffix}" if suffix else name for scheme, name in SERVICES.items()}
    urls: list[str] = []
    failures: list[str] = []
    for scheme, service in services.items():
        try:
            urls += [f"{scheme}://{host}:{port}" for host, port in find_servers(service, domain)]
        except UsageError as error:  # one of the two lookups is enough, as in etcdctl
            failures.append(str(error))
    for url in urls:
        if url.startswith("http:") and not insecure:
            click.echo(f"ignoring discovered insecure endpoint {url}", err=True)
    usable = tuple(url for url in urls if insecure or not url.startswith("http:"))
    if not usable and failures:
        raise click.ClickException("; ".join(dict.fromkeys(failures)))
    if not usable:
        raise click.ClickException(
            f"{domain} has no SRV records for {' or '.join(services.values())} that can be used"
        )
    for failure in failures:
        click.echo(f"using only the other SRV records: {failure}", err=True)
    return usable
