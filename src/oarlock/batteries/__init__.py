"""Batteries: ready-made replicated collections, queues and locks.

Each of these data structures is a `StateMachine`. A program can replicate a single data structure, or combine
several in a state machine of its own: see `oarlock.machine.parts`. Reading order of the modules: `battery`
(the base class), `dictionary` (the simplest battery), `sets`, `lists`, `counter`, `queue`, `priority_queue`,
`locks`, and `topics` (which watchers a command wakes).
"""

from oarlock.batteries.battery import Battery, Full
from oarlock.batteries.counter import Counter
from oarlock.batteries.dictionary import Dict
from oarlock.batteries.lists import List
from oarlock.batteries.locks import Holder, Locks
from oarlock.batteries.priority_queue import PriorityQueue
from oarlock.batteries.queue import Queue, Task
from oarlock.batteries.sets import Set
from oarlock.machine.parts import Parts

__all__ = [
    "Battery",
    "Counter",
    "Dict",
    "Full",
    "Holder",
    "List",
    "Locks",
    "Parts",
    "PriorityQueue",
    "Queue",
    "Set",
    "Task",
]
