"""Makes each command and query a client span of OpenTelemetry, if the program has a tracer provider.

Oarlock never imports OpenTelemetry first: a program that has configured it has imported its API. A span stays
in the caller's process, so no message and no entry has a trace's ID.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache
from sys import modules
from typing import Any

from oarlock.library.outcomes import outcome_of
from oarlock.machine.blocks import block
from oarlock.machine.parts import locate
from oarlock.machine.versions import BUILT_IN

API = "opentelemetry.trace"
"""Tracing is off unless this is in `sys.modules`, which is all that a quick caller has to check."""


def is_on() -> bool:
    """Whether the program has set a tracer provider, which it may do after it has created its `Replica`."""
    api: Any = modules.get(API)
    # The private variable is only a shortcut: while there is no provider, the public function reads the
    # environment, which takes a microsecond. Another thread may still be importing the module.
    if getattr(api, "_TRACER_PROVIDER", True) is None or not hasattr(api, "get_tracer_provider"):
        return False
    return not isinstance(api.get_tracer_provider(), api.ProxyTracerProvider)


@lru_cache(1)
def _tracer_of(provider: Any) -> Any:
    return provider.get_tracer("oarlock")


@block
def call_span(kind: str, machine: Any, prefix: str, method: Any, member: Callable[[], str]) -> Iterator[None]:
    """Record a call as a span. Neither its arguments nor the message of its exception are recorded.

    The span does not become the current one, because the tasks that a call starts may outlive it.

    Args:
        machine, prefix, method: What the caller has addressed: see `locate`.
        member: See `Access.member_name`. A remote client only knows its member once the call has ended.
    """
    name = "apply"
    if not isinstance(method, bytes):
        _, prefix, method = locate(machine, prefix, method)
        name = prefix + getattr(method, "__name__", "unknown")
    if name.startswith(BUILT_IN):  # A lock's renewals would go on in its holder's trace for ever.
        yield
        return
    trace = modules[API]
    span = _tracer_of(trace.get_tracer_provider()).start_span(
        f"{'submit' if kind == 'command' else 'query'} {name}",
        kind=trace.SpanKind.CLIENT,
        attributes={"oarlock.kind": kind, "oarlock.method": name},
    )
    outcome = "ok"
    try:
        yield
    except BaseException as error:
        outcome = outcome_of(error)
        if outcome != "cancelled":
            cause = (outcome == "failed" and kind == "command" and error.__cause__) or error
            span.set_attribute("error.type", type(cause).__qualname__)
            span.set_status(trace.Status(trace.StatusCode.ERROR))
            del cause  # Its traceback refers to this frame, which would close a cycle.
        raise
    finally:
        span.set_attributes({"oarlock.member": member(), "oarlock.outcome": outcome})
        span.end()
