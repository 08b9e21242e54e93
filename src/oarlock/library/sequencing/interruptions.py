"""`Interruptions`: tells the members which command was running when a leader began to stop.

That command may have caused the stop, for example through a watchdog that answers its growth with SIGTERM. So
it counts as lost although the handover is planned: see `oarlock.lost_commands`. The notice is an
out-of-band message. If it does not arrive, the command is sent again at once, like those that only waited.
"""

from contextlib import suppress

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS
from oarlock.machine.values.calls import decode_call
from oarlock.raft import NodeId, Raft, Term
from oarlock.runtime.out_of_band import OutOfBandChannel
from oarlock.runtime.proposals import TAG_BYTES

_TERMS_KEPT = 8
"""A notice is needed when the first entry of a later term is applied, so few have to be kept."""


class Interruption(msgspec.Struct, frozen=True, tag="interruption"):
    """Names a command by the tag of its proposal, and by its place in a session, which its retries share."""

    term: Term
    proposal: bytes
    session: int
    serial: int

    def is_of_call(self, call: bytes) -> bool:
        """Whether an encoded call is an attempt of the same command of a session."""
        with suppress(*DECODE_ERRORS):
            decoded = decode_call(call)
            return bool(self.session) and (decoded.session, decoded.serial) == (self.session, self.serial)
        return False


class Interruptions:
    """What one member knows of the commands that stops have interrupted.

    Attributes:
        own: The command that this member's own stop has interrupted, if any.
    """

    def __init__(self, channel: OutOfBandChannel) -> None:
        self.own: Interruption | None = None
        self._channel = channel
        self._decode = msgpack_decoder(Interruption).decode
        self._by_term: dict[Term, Interruption] = {}
        channel.listeners.append(self._receive)

    def announce(self, raft: Raft, command: bytes, sender: NodeId) -> None:
        """Note that this leader begins to stop while it runs a command, which is given with its tag."""
        call = decode_call(command[TAG_BYTES:])
        self.own = notice = Interruption(raft.term, command[:TAG_BYTES], call.session, call.serial)
        self._keep(notice)
        # This member tells its own clients itself. The member that gets their retry must not count it again.
        if sender != raft.id:
            others = [each for each in raft.configuration.ids if each != raft.id]
            self._channel.send(msgspec.msgpack.encode(notice), others)

    def includes(self, term: Term, command: bytes) -> bool:
        """Whether the stop of a term's leader has interrupted a command, which is given with its tag."""
        if (notice := self._by_term.get(term)) is None:
            return False
        return command[:TAG_BYTES] == notice.proposal or notice.is_of_call(command[TAG_BYTES:])

    def _receive(self, sender: NodeId, data: bytes) -> None:
        with suppress(*DECODE_ERRORS):  # Most messages are meant for another listener.
            self._keep(self._decode(data))

    def _keep(self, notice: Interruption) -> None:
        self._by_term[notice.term] = notice
        if len(self._by_term) > _TERMS_KEPT:
            del self._by_term[next(iter(self._by_term))]
