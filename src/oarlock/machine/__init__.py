"""Replicated state machines.

Applications subclass `StateMachine` and decorate its methods with `command` and `query`. The key-value store
implements the lower-level `Machine` interface, whose commands are bytes.

Reading order: `declare` (the application's API), `ports` (the runtime's interface), `commands` (which calls
may enter the log), `adapter` (holds a state with its sessions), `dispatcher` (applies entries), `execution`
(the two ways to run a command), `backends` (store the state), `captures` (for snapshots), `clock` (the
cluster clock) and `parts` (nested state machines). The subpackages describe themselves. They import each
other in one direction, which ARCHITECTURE.md shows.

`versions` supports rolling upgrades of a class, and `levels` those of Oarlock. `topics` says which queries a
command can affect. `context` fixes the context variables with which the application's code runs. `loans` lets
a command go on changing what it has stored in a battery. `annotations` and `instructions` read a class's
annotations and a function's bytecode. `direct_calls` and `fingerprints` detect bugs of the application, and
`tracebacks` keeps failures from holding memory. `byte_commands` has what callers need of a `Machine`.
`observers` has what a member can hear from its adapter.
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.machine.clock import at, now
    from oarlock.machine.declare import StateMachine, after_restore, command, query, upgrade
    from oarlock.machine.ports import Capture, CaptureFailed, Command, InThread, Machine, TakesLong
    from oarlock.machine.topics import topic
    from oarlock.machine.versions import at_version, machine_version
else:
    export_lazily(
        __name__,
        {
            ".clock": "at now",
            ".declare": "StateMachine after_restore command query upgrade",
            ".ports": "Capture CaptureFailed Command InThread Machine TakesLong",
            ".topics": "topic",
            ".versions": "at_version machine_version",
        },
    )

__all__ = [
    "Capture",
    "CaptureFailed",
    "Command",
    "InThread",
    "Machine",
    "StateMachine",
    "TakesLong",
    "after_restore",
    "at",
    "at_version",
    "command",
    "machine_version",
    "now",
    "query",
    "topic",
    "upgrade",
]
