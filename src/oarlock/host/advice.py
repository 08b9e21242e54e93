"""The commands and settings that advice names, for each product.

The server, a `Replica` and a ready member run the same engine, but their operators use different commands. A
message takes such words from `wording()` when it is made. The choice holds for the whole process, because a
ready member has a process to itself.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from oarlock.host.unix import INSTEAD_OF_SHARED, fcntl


class Wording(msgspec.Struct, frozen=True):
    """The parts of messages that depend on the product. The defaults fit the server and a `Replica`."""

    add_member: str = "`oarlock member add` or `Replica.add_member`"
    remove_member: str = "`oarlock member remove` or `Replica.remove`"
    list_members: str = "`oarlock member list` or `Replica.members`"
    diagnosis: str = "`oarlock doctor`"
    join_setting: str = "`--join URL` (server) or `join=` (a Replica)"
    skip_bootstrap_setting: str = (
        "`--unsafe-skip-bootstrap-check` (server) or `unsafe_skip_bootstrap_check=True` (a Replica)"
    )
    cluster_settings: str = "--initial-cluster and --initial-cluster-token of the members"
    manual_upgrade_setting: str = "auto_upgrade=False"
    token_settings: str = "token_file and admin_token_file"
    how_to_upgrade: str = "call `upgrade()`"
    how_to_query_all: str = (
        "add their addresses to --endpoints. A member in your own program needs the argument `monitor=`"
    )
    how_to_log_in: str = "pass token_file=…"
    how_to_secure_port: str = (
        "use an https URL, and require a token with token_file=…, or client certificates with "
        "serve_tls=Certificates(trusted_ca_file=…)"
    )
    how_to_authenticate_peers: str = (
        "create a secret with `openssl rand -hex 32 > secret.txt`, and give every member "
        'secret=Path("secret.txt").read_bytes(), or else use https URLs and tls=… with a trusted_ca_file'
    )
    skip_authentication_setting: str = "unsafe_skip_peer_authentication=True"
    if_directory_in_use: str = "to let several processes use one member, " + (
        INSTEAD_OF_SHARED if fcntl is None else "give each of them shared=True"
    )


GENERAL = Wording()
READY_MEMBER = Wording(
    add_member="`oarlock replica add`",
    remove_member="`oarlock replica remove`",
    list_members="`oarlock replica status`",
    diagnosis="`oarlock replica status`",
    join_setting="the keys `join` and `peer_url` in its file, in place of `initial_cluster`",
    skip_bootstrap_setting="`--unsafe-skip-bootstrap-check`",
    cluster_settings="cluster_token in the members' files",
    manual_upgrade_setting="auto_upgrade = false",
    token_settings="client_tokens and admin_tokens",
    how_to_upgrade="run `oarlock replica upgrade`",
    how_to_query_all="run `oarlock replica status --config admin.toml`, which asks all members",
    how_to_log_in="connect with client.toml",
    how_to_secure_port="use an https URL",
    how_to_authenticate_peers=(
        "use https for `listen` and the peer URLs in the members' files, as `oarlock replica init` does"
    ),
    skip_authentication_setting="--unsafe-skip-peer-authentication",
    if_directory_in_use="does the member run already?",
)
TIE_BREAKER = Wording(
    how_to_authenticate_peers=(
        "create a secret with `openssl rand -hex 32 > secret.txt`, give it to the other members, and pass "
        "--secret-file secret.txt"
    ),
    skip_authentication_setting="--unsafe-skip-peer-authentication",
)
_current = GENERAL


def wording() -> Wording:
    """Return the wording for the product that this process runs."""
    return _current


@contextmanager
def worded_for(product: Wording) -> Iterator[None]:
    """Word the advice of all threads for a product, while the `with` block runs."""
    global _current
    previous, _current = _current, product
    try:
        yield
    finally:
        _current = previous
