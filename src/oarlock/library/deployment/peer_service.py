"""`PeerService`: executes the calls that members with another build forward."""

from oarlock.library.deployment.roster import Roster
from oarlock.library.remote.messages import REQUEST_BYTES_MAX, VERSION, Heartbeat, frame
from oarlock.library.serving.connection import Connection
from oarlock.library.serving.frontend import Frontend
from oarlock.library.serving.service import Service


class PeerService(Service):
    """Serves the tunnels of one member. The peer protocol has authenticated their other ends."""

    greeting_bytes_max = 1024
    frame_bytes_max = REQUEST_BYTES_MAX
    forwards = False

    def __init__(self, frontend: Frontend, roster: Roster) -> None:
        super().__init__(frontend)
        self._runtime = roster.runtime

    def accept(self, connection: Connection, greeting: bytes) -> None:
        self.connections[connection] = None
        connection.notify(self.heartbeat())

    def heartbeat(self) -> bytes:
        runtime, interface = self._runtime, self.frontend.interface_checksum
        return frame(
            0, Heartbeat(VERSION, runtime.cluster_id, runtime.applied_index, "", (), interface=interface)
        )
