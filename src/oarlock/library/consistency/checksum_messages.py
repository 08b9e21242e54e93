"""The out-of-band messages in which members exchange the checksums of their results and states."""

import msgspec

from oarlock.machine.fingerprints import SUM_BYTES
from oarlock.machine.snapshots.state_sums import StateSums


class ResultChecksums(msgspec.Struct, frozen=True, tag="results"):
    """An out-of-band message with the checksums of the results, starting at index `first`."""

    first: int
    sums: bytes

    def between(self, first: int, last: int) -> bytes:
        return self.sums[SUM_BYTES * (first - self.first) : SUM_BYTES * (last + 1 - self.first)]

    @property
    def last(self) -> int:
        return self.first + len(self.sums) // SUM_BYTES - 1


class ChecksumRequest(msgspec.Struct, frozen=True, tag="compare"):
    """The leader's out-of-band request for the checksums of the state at an index."""

    index: int


class ComparisonWanted(msgspec.Struct, frozen=True, tag="compare soon"):
    """Asks the leader for an early `ChecksumRequest`."""


class Deployed(msgspec.Struct, frozen=True):
    """What a member knows about the latest deployment or rollback."""

    since: int
    """The index from which the member has computed its state with its present code."""
    is_unsettled: bool
    """Whether some member's code has changed since this member was known to have the state of the others."""
    may_differ: bool
    """Whether this member has executed a command, or gained an attribute, since that change."""


class StateChecksums(msgspec.Struct, frozen=True, tag="state"):
    """The response to a `ChecksumRequest`, which is broadcast to all members."""

    index: int
    sums: StateSums
    schema: int = 0
    """The checksum of the sender's `ClassSchema`."""
    since: int = 0
    """The index from which the sender has run new code; 0 if that cannot explain a difference."""
    sources: int = 0
    """The sender's `Code.sources`."""
    ran_new_logic: bool = False
    """Whether the sender has run a command that its latest deployment has changed."""
    deployed: Deployed = Deployed(0, is_unsettled=False, may_differ=False)


class Suspect(msgspec.Struct, frozen=True, tag="suspect"):
    """An out-of-band message that a member repeats while its own state is suspect or wrong."""


Message = ResultChecksums | ChecksumRequest | StateChecksums | Suspect | ComparisonWanted
