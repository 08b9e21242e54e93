"""Gives results a budget of their own, so that they cannot fill the cluster and keep tasks out."""

from __future__ import annotations

from typing import Any
from weakref import WeakKeyDictionary

from oarlock.sync import Cluster, NamedDict

_checked: WeakKeyDictionary[Cluster, dict[str, int]] = WeakKeyDictionary()
"""The epoch in which this process has seen each structure's budget. Celery has a backend for each thread."""


def ensure_budget(cluster: Cluster, structure: NamedDict[Any], default: int, timeout: float) -> None:
    """Give a structure the default budget, unless an operator has chosen one."""
    checked = _checked.setdefault(cluster, {})
    if checked.get(structure.name) == cluster.epoch:
        return
    patient = structure.within(timeout)
    patient.size()  # Unlike `structures`, this waits for the end of an outage.
    if not any(each.name == structure.name and each.budget is not None for each in cluster.structures()):
        patient.budget(default)
    checked[structure.name] = cluster.epoch
