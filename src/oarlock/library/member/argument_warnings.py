"""Warns about arguments of a `Replica` that are valid, but do not do what they seem to."""

import logging
from contextlib import suppress

from oarlock.host.addresses import Address, is_loopback
from oarlock.host.lookups import look_up
from oarlock.library.identity import BootstrapArguments
from oarlock.raft import Configuration
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

_LOOKUP_SECONDS = 1.0


async def warn_if_loopback(address: Address) -> None:
    """Warn if the name on which a member listens stands for loopback, as a host's own name does on Debian."""
    if is_loopback(address.host):
        return
    with suppress(OSError):  # Listening reports it.
        hosts = [each[4][0] for each in await look_up(address.host, address.port, _LOOKUP_SECONDS)]
        if all(map(is_loopback, hosts)):
            _log.warning(
                "%s resolves to %s here, so other machines cannot reach this member: correct /etc/hosts, or "
                "listen on 0.0.0.0:%d",
                *(address.host, hosts[0], address.port),
            )


def warn_about_cluster(origin: BootstrapArguments, runtime: Runtime, *, is_new: bool) -> None:
    """Warn if the arguments contradict the stored data, or could start a second cluster without it."""
    if not is_new and (argument := _ignored_argument(origin, runtime)):
        _log.warning(
            "%s has no effect, because this member's data belongs to a cluster of %s. To grow that cluster, "
            "call add_member for each new member. To put this member into another cluster instead, start it "
            "with an empty data directory, which loses the writes that only it has",
            argument,
            ", ".join(sorted(each.label for each in runtime.configuration.members)),
        )
    has_warned = False

    def warn_if_alone(configuration: Configuration) -> None:
        nonlocal has_warned
        if len(configuration.ids) > 1 and not has_warned:
            has_warned = True
            _log.warning(
                "this member is the only one in its initial_cluster, so without its data it may bootstrap a "
                "second cluster: also give it join=, with the other members' URLs, or use bootstrap_expect"
            )

    if origin.add_self and len(origin.members) == 1 and set(origin.join) <= {origin.peer_url}:
        runtime.configuration_observers.append(warn_if_alone)
        warn_if_alone(runtime.configuration)


def _ignored_argument(origin: BootstrapArguments, runtime: Runtime) -> str:
    configuration, bootstrap = runtime.configuration, origin.bootstrap
    if runtime.node_id not in configuration.ids or configuration.removed:
        return ""  # The arguments may describe an earlier or a later membership.
    if bootstrap is None:
        # With `bootstrap_expect`, the others join a member that is alone, as after a restore.
        return "" if runtime.others or origin.bootstrap_expect else "join"
    names = {each.name for each in configuration.members}
    lists_strangers = any(each.name not in names for each in origin.members)
    return "initial_cluster" if lists_strangers and bootstrap.cluster_id != runtime.cluster_id else ""
