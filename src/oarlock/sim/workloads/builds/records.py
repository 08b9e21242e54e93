"""`Records`: stands in for the checksum files of a host, as far as a power failure concerns them."""

from oarlock.sim.engine.member import SimMember


class Records:
    """What one host can tell about the entries that it has executed.

    While its records are complete, it claims its whole log, so that no heir runs an edited command. A power
    failure loses all of them. Only the member's own caution then keeps an heir from taking answers back.
    """

    def __init__(self) -> None:
        self._boots = self._applied = 0
        self._lost_until = 0
        """The index up to which the host has to apply its log again, or 0."""

    def note_applied(self, index: int) -> None:
        self._applied = max(self._applied, index)
        if index >= self._lost_until:
            self._lost_until = 0

    def note_start(self, member: SimMember) -> bool:
        """Return whether the host has lost its records since its previous start."""
        has_rebooted, self._boots, directory = member.boots != self._boots, member.boots, member.data_dir
        if directory is None or directory.created:
            self._applied = self._lost_until = 0
            return False
        if has_rebooted and not directory.clean_shutdown:
            self._lost_until = self._applied
            return True
        return False

    def until(self) -> int | None:
        """See `CheckedMachine.recorded_until`."""
        return 0 if self._lost_until else None
