"""`warn_once`: logs that a value has changed on its way, without flooding the log."""

import logging

_log = logging.getLogger("oarlock.library")
_WARNED = "_has_warned"


def warn_once(owner: object, text: str) -> None:
    """Log a warning, unless its owner has logged one before."""
    if not has_warned(owner):
        setattr(owner, _WARNED, True)
        _log.warning("%s", text)


def has_warned(owner: object) -> bool:
    return hasattr(owner, _WARNED)
