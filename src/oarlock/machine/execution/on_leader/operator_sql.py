"""The call that runs an operator's statements as one command. No class has it, so no client can submit it.

Its entry is that of any other command. The name is not among those of Oarlock's own commands, which every
member would have to run: a leader that does not know it logs a refusal, as for any command that it lacks.
"""

from collections.abc import Callable

import msgspec

from oarlock.machine.backends.base import Draft, StatementLog
from oarlock.machine.backends.entries import Effects, Failed, Fault
from oarlock.machine.values.calls import Call

OPERATOR_SQL = "oarlock:sql"
DRY_RUN = "DryRun"
"""Takes the place of an exception's class in the logged failure of statements that were only to be tried."""
_encode = msgspec.msgpack.encode
_decode_arguments = msgspec.msgpack.Decoder(tuple[str, bool, float]).decode


def sql_call(script: str, *, commits: bool, seconds: float) -> Call:
    """Return the call for some statements, which fail if they take longer than so many seconds."""
    return Call(OPERATOR_SQL, [msgspec.Raw(_encode(each)) for each in (script, commits, float(seconds))])


def run_sql(
    call: Call, draft: Draft, log: StatementLog, clock: Callable[[], float], should_stop: Callable[[], bool]
) -> Effects | Failed:
    """Record the statements of a call on the leader. Its result is a text that counts the changed rows."""
    script, commits, seconds = _decode_arguments(_encode(call.arguments))
    deadline, rows = clock() + seconds, ""

    def run() -> bytes:
        nonlocal rows
        direct, indirect = log.run_script(script, lambda: should_stop() or clock() > deadline)
        rows = f"{direct:,} row{'' if direct == 1 else 's'} {'changed' if commits else 'would change'}"
        if indirect:
            rows += f", and {indirect:,} more through triggers, foreign keys or full-text indexes"
        return _encode(rows)

    effects = draft.run(run)
    if commits:
        return effects
    # A dry run has to pass the checks at the end of a command, too. So the draft still has its changes.
    draft.is_finished = True
    return Failed(Fault.RAISED, f"{DRY_RUN}: {rows}")
