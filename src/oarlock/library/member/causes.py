"""`MemberOrigin`: encodes the exception of a logged command as a shared member does for its workers."""

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.library.remote.failures import Failure
from oarlock.machine.execution.causes import Origin
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.runtime import Runtime

_decode = msgpack_decoder(Failure).decode


class MemberOrigin(Origin):
    """The origin of the exceptions on a running member, whose notes name it and its leader."""

    def __init__(self, runtime: Runtime) -> None:
        super().__init__()
        self._runtime = runtime

    def own_name(self) -> str:
        return f"member {member_name(self._runtime.raft, self._runtime.node_id)}"

    def leader_name(self, term: int) -> str:
        raft = self._runtime.raft
        if (leader := raft.leader_id) and raft.term == term:
            return f"the leader, member {member_name(raft, leader)}"
        return super().leader_name(term)

    def encode(self, error: BaseException, is_brief: bool) -> bytes:
        return encode_cause(error, is_brief)

    def decode(self, data: bytes) -> BaseException:
        return decode_cause(data)


def encode_cause(error: BaseException, is_brief: bool) -> bytes:
    return msgspec.msgpack.encode(Failure.of(error, is_brief=is_brief))


def decode_cause(data: bytes) -> BaseException:
    """Rebuild an exception, without importing its class. Members trust each other's entries."""
    return _decode(data).exception()
