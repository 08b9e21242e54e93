"""State machines: the objects that are replicated.

Applications derive a class from `StateMachine` and mark its methods with `command` and `query`. The key-value
store directly implements the interface `Machine`, whose commands are bytes.

Reading order: `declare` (what applications write), `calls` (commands and queries as bytes), `ports` (what the
runtime needs), `adapter` (connects the two), `clock` (the time in commands), `sessions` (commands that are
executed exactly once), `snapshot` (the state as bytes) and `parts` (state machines that consist of others).
`versions` and `commands` let a class change, and `incremental` lets batteries be large. `generics` finds the
types of values, and `models` stores those of Pydantic. `round_trip`, `direct_calls`, `schema`, `read_back`
and `fingerprints` detect mistakes of applications.
"""

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.calls import encode_call, encode_in_session, encode_query, prepare_query, run_query
from oarlock.machine.clock import at, now
from oarlock.machine.declare import StateMachine, check_method, command, query, upgrade
from oarlock.machine.parts import Parts, name_of_part
from oarlock.machine.ports import Capture, CaptureFailed, Command, InThread, Machine, TakesLong
from oarlock.machine.sessions import OUTSTANDING_MAX, Refused, encode_close, encode_keep_alive, encode_open
from oarlock.machine.versions import at_version, machine_version

__all__ = [
    "OUTSTANDING_MAX",
    "Capture",
    "CaptureFailed",
    "Command",
    "InThread",
    "Machine",
    "MachineAdapter",
    "Parts",
    "Refused",
    "StateMachine",
    "TakesLong",
    "at",
    "at_version",
    "check_method",
    "command",
    "encode_call",
    "encode_close",
    "encode_in_session",
    "encode_keep_alive",
    "encode_open",
    "encode_query",
    "machine_version",
    "name_of_part",
    "now",
    "prepare_query",
    "query",
    "run_query",
    "upgrade",
]
