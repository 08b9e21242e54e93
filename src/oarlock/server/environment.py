"""Reads settings from environment variables.

The flag ``--data-dir``, for example, is set by ``OARLOCK_DATA_DIR``, or else by ``ETCD_DATA_DIR``. An empty
variable counts as unset, as in etcd. White space around a value is ignored.
"""

import re
from collections.abc import Mapping
from difflib import get_close_matches

from oarlock.errors import UsageError
from oarlock.server import flag_table

_OTHERS = re.compile(
    r"OARLOCK_(ENDPOINTS|CACERT|CERT|KEY|USER|PASSWORD|INSECURE_.*|HEX|WRITE_OUT|(COMMAND|DIAL)_TIMEOUT)"
    r"|OARLOCK_(CLUSTER|REPLICA_.*)"
    r"|ETCD_(VERSION|UNSUPPORTED_ARCH|OPTS|OPTIONS|ARGS|WATCH_.*|LOCK_.*)"
    r"|.*_SERVICE_(HOST|PORT(_.*)?)|.*_PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?"
)
"""Environment variables that are not server settings.

These variables are meant for clients, unit files or images, or are injected by Kubernetes and Docker.
"""


def read_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """The values of all flags that are set by environment variables. Raises `UsageError`."""
    values = {}
    for flag in sorted(flag_table.KNOWN):
        given = (environment.get(name, "").strip() for name in flag_table.environment_names(flag))
        if value := next(filter(None, given), ""):
            values[flag] = value
    for flag, value in values.items():
        # Docker keeps the quotes of an env-file. With them, a value would name another directory or cluster.
        if value.startswith(('"', "'")):
            variables = " or ".join(flag_table.environment_names(flag))
            raise UsageError(f"the value of {variables} includes quotes: remove them")
    return values


def unknown_variables(environment: Mapping[str, str]) -> list[str]:
    """Return a warning for each unknown variable that may be a misspelled setting."""
    known = {name for flag in flag_table.KNOWN for name in flag_table.environment_names(flag)}
    warnings = []
    for name in sorted(set(environment) - known):
        prefix, _, rest = name.partition("_")
        ours = prefix in {"OARLOCK", "ETCD"} and rest and not _OTHERS.fullmatch(name)
        if not ours or not environment[name].strip():
            continue
        flag = rest.lower().replace("_", "-")
        near = "".join(
            f": did you mean {prefix}_{flag.upper().replace('-', '_')}?"
            for flag in get_close_matches(flag, flag_table.KNOWN, n=1, cutoff=0.7)
        )
        warnings.append(f"the environment variable {name} is unknown and has no effect{near}")
    return warnings
