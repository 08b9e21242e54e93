"""The keys of etcd's configuration file: the flag that each one sets, or why it has no effect.

etcd ignores the keys that it does not know, and its own sample files have had obsolete and misplaced ones. So
no such key prevents a start. A misplaced key is not obeyed either: this member would then demand certificates
that its clients and peers have never needed.
"""

import re
from difflib import get_close_matches

from oarlock.server import flag_table

SECTIONS = {
    "client-transport-security": {
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
    },
    "peer-transport-security": {
        "client-cert-file": "peer-client-cert-file",
        "client-key-file": "peer-client-key-file",
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
    "socket-options": {"reuse-port": "socket-reuse-port", "reuse-address": "socket-reuse-address"},
    "discovery-config": {},
}
"""For each section, the keys whose flag names are irregular."""
_PREFIXES = {"peer-transport-security": "peer-", "discovery-config": "discovery-"}
_RENAMED = {"experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries"}
_FLAGS = flag_table.KNOWN - {"config-file"}
_SUCCESSORS = {
    "debug": "log-level",
    "log-package-levels": "log-level",
    "log-output": "log-outputs",
    "ca-file": "trusted-ca-file",
    "peer-ca-file": "peer-trusted-ca-file",
}
"""Keys of etcd 3.3 and 3.4, and the keys that have replaced them."""
_SECURITY = re.compile("secure|security|cert|tls|auth|ca-file|crl|cipher|allowed|whitelist|cors")


def flag_of(section: str, key: str) -> str | None:
    """Return the flag that a key sets, or None. `section` is "" at the top level."""
    flag = SECTIONS.get(section, {}).get(key, _PREFIXES.get(section, "") + key)
    flag = _RENAMED.get(flag, flag)
    return flag if flag in _FLAGS else None


def label(section: str, key: str) -> str:
    """Name a key in a message."""
    return f"{section}: {key}" if section else key


def why_ignored(section: str, key: str) -> str:
    """Return the warning about a key that sets no flag."""
    text = f"{label(section, key)!r} has no effect, as in etcd"
    if _SECURITY.search(label(section, key)):
        text += ", so it protects nothing"
    return f"{text}: {_advice(section, key)}"


def _advice(section: str, key: str) -> str:
    """Say where a key that sets no flag belongs, or which one may be meant."""
    if key in _SUCCESSORS:
        return f"it is obsolete; use {_SUCCESSORS[key]!r}"
    keys = _keys_of(section)
    if proper := next((each for each in keys if flag_of(section, each) == key), None):
        return f"in this section, it is called {proper!r}"
    if section and (key in _FLAGS or key in SECTIONS):
        return "it belongs at the top level"
    if homes := [repr(each) for each, irregular in SECTIONS.items() if key in irregular]:
        return f"it belongs in the section {' or '.join(homes)}"
    if near := get_close_matches(key, keys, n=1, cutoff=0.7):
        return f"did you mean {near[0]!r}?"
    return "there is no such setting"


def _keys_of(section: str) -> list[str]:
    """Return the keys that a section accepts, beginning with the irregular ones."""
    if not section:
        return [*SECTIONS, *sorted(_FLAGS)]
    prefix = _PREFIXES.get(section, "")
    regular = (flag.removeprefix(prefix) for flag in sorted(_FLAGS) if flag.startswith(prefix))
    return [*SECTIONS[section], *regular]
