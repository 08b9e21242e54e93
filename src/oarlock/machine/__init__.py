"""Replicated state machines.

Applications subclass `StateMachine` and decorate its methods with `command` and `query`. The key-value store
implements the lower-level `Machine` interface, whose commands are bytes.

Reading order: `declare` (the application's API), `calls` (encoding of commands and queries), `ports` (the
runtime's interface), `dispatcher` (applies entries), `backends` (hold the state), `clock` (the cluster
clock), `sessions` (exactly-once execution), `snapshot` (serialization) and `parts` (nested state machines).
The modules `versions` and `commands` support rolling upgrades of a state machine class, and `incremental`
takes copy-on-write snapshots of large built-in collections. `generics` resolves type arguments, and
`pydantic_models` supports Pydantic. `round_trip`, `direct_calls`, `schema`, `snapshot_verification` and
`fingerprints` detect application bugs. `deadlines`, `timeline` and `cleanup` expire and free any number of
keys in short steps.
"""

from oarlock.machine.calls import encode_call, encode_in_session, encode_query, prepare_query, run_query
from oarlock.machine.clock import at, now
from oarlock.machine.declare import StateMachine, check_method, command, query, upgrade
from oarlock.machine.dispatcher import MachineAdapter
from oarlock.machine.parts import Parts, name_of_part
from oarlock.machine.ports import Capture, CaptureFailed, Command, InThread, Machine, TakesLong
from oarlock.machine.sessions import OUTSTANDING_MAX, Refused, encode_close, encode_keep_alive, encode_open
from oarlock.machine.topics import topic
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
    "topic",
    "upgrade",
]
