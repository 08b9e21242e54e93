"""Linearizability checker: searches for an order of the operations that explains what all clients saw.

The package checks histories from any source, and depends on neither Raft nor the rest of Oarlock.

Reading order: `history` (the input), `model` (the specification; write your own in ten lines), `search` (the
algorithm), `checker` (the verdict), `register`, `lock`, `kv` and `kv_whole_store` (models), `html_report`
(visualizes a violation).
"""

from oarlock.linearizability.checker import DeadEnd, Partition, Result, Verdict, check, describe
from oarlock.linearizability.history import History, HistoryError, Operation, encode_history, parse_history
from oarlock.linearizability.html_report import render_page
from oarlock.linearizability.kv import KV
from oarlock.linearizability.kv_whole_store import KV_WHOLE
from oarlock.linearizability.lock import LOCK
from oarlock.linearizability.model import UNKNOWN, Conflict, Model
from oarlock.linearizability.register import REGISTER

__all__ = [
    "KV",
    "KV_WHOLE",
    "LOCK",
    "MODELS",
    "REGISTER",
    "UNKNOWN",
    "Conflict",
    "DeadEnd",
    "History",
    "HistoryError",
    "Model",
    "Operation",
    "Partition",
    "Result",
    "Verdict",
    "check",
    "describe",
    "encode_history",
    "parse_history",
    "render_page",
]

MODELS: dict[str, Model] = {model.name: model for model in (REGISTER, KV, KV_WHOLE, LOCK)}  # type: ignore[type-arg]
"""The built-in models, by the name that selects each model in the header of a history file."""
