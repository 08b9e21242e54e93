"""`PeerService`: executes the calls that members with another build forward."""

from __future__ import annotations

from oarlock.errors import Busy, UsageError, WrongVersion, with_code
from oarlock.library.consistency import build_rules as rules
from oarlock.library.consistency.build_gate import describe
from oarlock.library.member.builds.roster import Roster
from oarlock.library.member.frontend import Frontend
from oarlock.library.member.replies import Reply
from oarlock.library.member.service import Connection, Service
from oarlock.library.remote.messages import REQUEST_BYTES_MAX, VERSION, Heartbeat, frame
from oarlock.machine.built_in.tenure import runs_application, stamped
from oarlock.machine.values.calls import Call


class PeerService(Service):
    """Serves the tunnels of one member. The peer protocol has authenticated their other ends."""

    greeting_bytes_max = 1024
    frame_bytes_max = REQUEST_BYTES_MAX
    forwards = False

    def __init__(self, frontend: Frontend, roster: Roster) -> None:
        super().__init__(frontend)
        self._roster = roster

    def accept(self, connection: Connection, greeting: bytes) -> None:
        self.connections[connection] = None
        connection.notify(self.heartbeat())

    def heartbeat(self) -> bytes:
        runtime, interface = self.frontend.runtime, self.frontend.interface_checksum
        return frame(
            0, Heartbeat(VERSION, runtime.cluster_id, runtime.applied_index, "", (), interface=interface)
        )

    def start_command(self, call: Call, data: bytes, timeout: float, reply: Reply) -> None:
        if not runs_application(call.name):
            return self.frontend.start_here(call, data, timeout, reply)
        tenure = self._roster.gate.tenure
        if not rules.may_propose(tenure, is_serving=self._roster.is_in_force):
            raise with_code(Busy("this member executes no commands now"), "other_build")
        try:
            self.frontend.start_here(*stamped(call, tenure.stamp), timeout, reply)
        except UsageError as error:
            raise WrongVersion(
                f"this call was not executed, because {describe(tenure.build)} is in force: {error}"
            ) from None
