"""Translates advice for the operator of a ready member.

The engine's messages name the commands and flags of the server, or the arguments of a `Replica`. Some arrive
as text from other members, which may run an earlier release. So they are translated where a ready member
shows them: in its log, its errors, its status and its diagnosis. A test finds messages that this table lacks.
"""

from __future__ import annotations

_JOIN = "the keys `join` and `peer_url` in its file, in place of `initial_cluster`"
_PHRASES = {
    "`--join URL` (server) or `join=` (a Replica)": _JOIN,
    "`--join URL` or `join=`": _JOIN,
    " (server) or `unsafe_skip_bootstrap_check=True` (a Replica)": "",
    " or `Replica.add_member`": "",
    "`oarlock member add`": "`oarlock replica add`",
    "`oarlock member remove`": "`oarlock replica remove`",
    "`oarlock member list`": "`oarlock replica status`",
    "`oarlock doctor`": "`oarlock replica status`",
    "--initial-cluster and --initial-cluster-token of the members": "cluster_token in the members' files",
    "add their addresses to --endpoints. A member in your own program needs the argument `monitor`": (
        "run `oarlock replica status --config admin.toml`, which asks all members"
    ),
    "switch with `upgrade`": "switch with `oarlock replica upgrade`",
    "call `upgrade`": "run `oarlock replica upgrade`",
    "call `upgrade()`": "run `oarlock replica upgrade`",
    "After `upgrade()`": "After `oarlock replica upgrade`",
    "auto_upgrade=False": "auto_upgrade = false",
    "pass token_file=…": "connect with client.toml",
    "token_file and admin_token_file share": "client_tokens and admin_tokens share",
    "use an https URL, and require a token with token_file=…, or client certificates with "
    "serve_tls=Certificates(trusted_ca_file=…)": "use an https URL",
    "to let several processes use one member, give each of them shared=True": "does the member run already?",
}


def for_ready_member(text: str) -> str:
    """Return a message with the commands and settings of a ready member."""
    for phrase, replacement in _PHRASES.items():
        text = text.replace(phrase, replacement)
    return text
