"""Decides what a member without data does if its cluster may have left backups.

A member's data is newer than any backup, so a cluster is only restored once every address has answered that
it has none. The members also have to find the same backup, for which they publish a digest of its name.
If a log was shipped after it, each replays that first, and they also have to arrive at the same state.

These functions are pure. `oarlock.node.backup_lobby` acts on them.
"""

import hashlib
from typing import NamedTuple

from oarlock.node import discovery
from oarlock.node.discovery import Decision, Survey, listed
from oarlock.raft.types import Member
from oarlock.wire.handshake import Origin, Presence

WITH_DATA = (
    "to get a leader, because a member's data is newer than a backup. If the majority is lost, recover the "
    "cluster from that data with `oarlock member recover`"
)


class Offer(NamedTuple):
    """What the location of the backups has. The default stands for none."""

    name: str = ""
    """The name of the newest backup, which is the same on all hosts."""
    path: str = ""
    log_index: int = 0
    refusal: str = ""
    """Why it is not to be restored, and the ways out."""
    unknown: str = ""
    """Why the location cannot be read."""
    pieces: str = ""
    """Identifies the pieces of the log after the backup, if there are any. `log_index` is then their end."""
    state: str = ""
    """Identifies the state that they lead to, once this member has replayed them."""

    @property
    def needs_replay(self) -> bool:
        return bool(self.pieces) and not (self.state or self.refusal)

    @property
    def digest(self) -> int:
        """0 without a backup, so that this member agrees with those that have no location."""
        text = f"{self.name} {bool(self.refusal)}{self.state or self.pieces}".encode()
        return int.from_bytes(hashlib.blake2b(text, digest_size=7).digest()) if self.name else 0


def decide(own: Presence, survey: Survey, offer: Offer) -> Decision:
    """Decide for a member with `bootstrap_expect`. Nobody bootstraps a cluster without its agreement."""
    decision = discovery.decide(own, survey, offer.digest)
    return _wait_for_store(offer) if offer.unknown and not decision.join else decision


def decide_as_initial(initial: tuple[Member, ...], survey: Survey, offer: Offer) -> Decision:
    """Decide whether an initial member acts on an offer, given that it has found no cluster with a leader."""
    if offer.unknown:
        return _wait_for_store(offer)
    others = [each for each in survey.found.values() if not _has_just_restored(each, offer)]
    if with_data := sorted(each.member.label for each in others if not discovery.is_blank(each)):
        waits_for = f"{listed(with_data)} {WITH_DATA}"
    elif survey.silent:
        waits_for = listed([f"{url} ({why})" for url, why in sorted(survey.silent.items())])
    elif not (offer.refusal or offer.needs_replay) and (
        names := sorted(it.member.label for it in others if it.agreed != offer.digest)
    ):
        replay = f"replay the log to the same state at index {offer.log_index}"
        what = replay if offer.state else "find the same backup"
        waits_for = f"{listed(names)} to {what}, with restore=True and an empty data directory"
    else:
        return Decision(initial_voters=initial, agreed=offer.digest)
    return Decision(waits_for=waits_for, agreed=offer.digest)


def _has_just_restored(presence: Presence, offer: Offer) -> bool:
    history = presence.history
    if history is None or history.id or history.origin != Origin.RESTORE:
        return False
    return presence.last_index == offer.log_index


def _wait_for_store(offer: Offer) -> Decision:
    return Decision(waits_for=f"the location of the backups, which may have this cluster's ({offer.unknown})")
