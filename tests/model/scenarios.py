"""The scenarios of the life-cycle model, each with its own bounds."""

from __future__ import annotations

from tests.model.life_cycle import REPLICATE, SETTLE, Scenario
from tests.model.properties import HEALS, KEPT, NO_SPLICE, ONE_DIRECTORY, ONE_LOG, SERVES, TRUSTED

_STARTED = ("a starts", "b starts", "c starts")
_WITHOUT_ID = (*_STARTED, "b elects a in term 2")
_UPGRADED = (*_WITHOUT_ID, "upgrade: abc")
_C_LAGS = (*_WITHOUT_ID, "a replicates to c", "a names the history, with b")
"""Needs `lagging`. c has an entry, but knows neither that it is committed, nor the history ID."""
_ADD_OTHERS = (SETTLE, "add: b", SETTLE, "add: c", SETTLE)
_SECOND_BOOTSTRAP = ("unmount: abc", SETTLE)
_TAIL = (SETTLE, "a appends a write", "c elects b in term 3")
"""Needs `lagging`. a has an entry that the leader b is going to replace."""
_SNAPSHOTS = (
    *(SETTLE, "copy: bc", "crash: a", "a starts", "b elects a in term 3", "a replicates to b"),
    *("crash: a", "roll back: bc"),
)
"""Needs `lagging`. All machines are restored from snapshots, and only that of a has term 3."""
_C_REPLACED = (
    REPLICATE,
    "wipe: c",
    "c starts",
    "a replaces c, with b",
    REPLICATE,
    "a gives c its seat, with b",
    REPLICATE,
)
_UPGRADED_NEW_ID = (*_WITHOUT_ID, *_C_REPLACED, "upgrade: abc")
"""Release 0.1 has given c an ID that is not an initial member's."""
_SECOND_WITHOUT_ID = ("unmount: abc", *_WITHOUT_ID)

SCENARIOS = {
    # ── directories that vanish ────────────────────────────────────────────────────────────────────
    "bootstrap": Scenario(
        {"election": 1, "unmount": 1},
        {"unmount": "a"},
        prelude=(),
        partitions=True,
        reaches=("a is suspect (empty)", "names the history", "replaces a"),
    ),
    "interrupted bootstrap": Scenario(
        {"election": 1, "wipe": 2},
        {"wipe": "a c", "election": "b"},
        prelude=("a starts", "b starts"),
        partitions=True,
        reaches=("elects b",),
    ),
    "lost directories": Scenario(
        {"election": 1, "unmount": 1, "wipe": 1},
        {"unmount": "a b", "wipe": "b", "election": "c"},
        reaches=("b is suspect (replaced)", "gives b its seat", "deletes a quarantine"),
    ),
    "late volumes": Scenario(
        {"election": 1, "unmount": 1},
        {"unmount": "abc"},
        reaches=("elects a in term 2", "elects a in term 3"),
    ),
    "late volumes, second cluster": Scenario(
        {"election": 1, "write": 1},
        {"election": "b"},
        prelude=(SETTLE, *_SECOND_BOOTSTRAP),
        reaches=("mount: a", "elects b in term 3"),
    ),
    "late volumes, no ID": Scenario(
        {"election": 1, "unmount": 1},
        {"unmount": "abc", "election": "a"},
        prelude=_WITHOUT_ID,
        reaches=("elects a in term 2", "elects a in term 3"),
    ),
    "late volumes, one lags": Scenario(
        {"election": 1, "write": 1},
        {"election": "b"},
        prelude=(*_C_LAGS, "a dials c", *_SECOND_BOOTSTRAP),
        lagging=True,
        reaches=("mount: c",),
    ),
    "late volumes, upgraded": Scenario(
        {"election": 1, "unmount": 1},
        {"unmount": "abc a", "election": "b"},
        prelude=_UPGRADED,
        reaches=("elects b in term 2", "replaces a"),
    ),
    "late volumes, upgraded, with ID": Scenario(
        {"election": 1},
        {"election": "c"},
        prelude=(*_UPGRADED, SETTLE, "unmount: ab", "a starts without reaching c", "c dials a", "unmount: c"),
        partitions=True,
        reaches=("elects c in term 2", "mount: c"),
    ),
    "late volumes, new ID, first history named": Scenario(
        {"election": 1},
        {"election": "b"},
        prelude=(*_UPGRADED_NEW_ID, SETTLE, *_SECOND_WITHOUT_ID, "mount: c"),
        compacts=True,
        reaches=("c starts",),
    ),
    "late volumes, new ID, second history named": Scenario(
        {"election": 1},
        {"election": "b"},
        prelude=(*_UPGRADED_NEW_ID, *_SECOND_BOOTSTRAP, "mount: c"),
        compacts=True,
        reaches=("c starts",),
    ),
    "late volumes, new ID, name not committed": Scenario(
        {"election": 1},
        {"election": "b"},
        prelude=(
            *(*_UPGRADED_NEW_ID, *_STARTED, "b elects a in term 3", "a replicates to b"),
            *("a names the history, with b", "a dials c", *_SECOND_WITHOUT_ID, "mount: c"),
        ),
        lagging=True,
        reaches=("c starts",),
    ),
    "replaced directory": Scenario(
        {},
        prelude=(SETTLE, "unmount: b", SETTLE, "mount: b"),
        partitions=True,
        reaches=("b is suspect (replaced)",),
    ),
    "ordered replacement": Scenario(
        {"election": 1, "order replacement": 1}, {"order replacement": "b"}, reaches=("gives b its seat",)
    ),
    "sole founder, no ID": Scenario(
        {"election": 1},
        {"election": "b"},
        prelude=(
            *(
                "a starts",
                "a elects itself",
                "add: b",
                "b starts",
                "a replaces b",
                "a dials b",
                "a gives b its seat, with b",
            ),
            *("add: c", "c starts", "a replaces c, with b", "a dials c", "a gives c its seat, with b"),
            *("wipe: a", "a starts without reaching b or c", "a elects itself"),
        ),
        founders="a",
        partitions=True,
        compacts=True,
        reaches=("gives a its seat",),
    ),
    "late logs": Scenario(
        {"election": 1, "unmount log": 1},
        {"unmount log": "a b abc"},
        reaches=("replaces b", "mount log: b"),
    ),
    "late log beside another history": Scenario(
        {"election": 1, "unmount log": 1, "order replacement": 1},
        {"unmount log": "a", "order replacement": "a", "election": "b"},
        prelude=(SETTLE, *_SECOND_BOOTSTRAP, "mount: a"),
        reaches=("a is suspect (unreadable)", "replaces a"),
    ),
    "sole founder": Scenario(
        {"election": 2, "wipe": 2},
        {"wipe": "a", "election": "a b"},
        prelude=_ADD_OTHERS,
        founders="a",
        partitions=True,
        reaches=("a elects itself", "a is suspect (split)", "gives a its seat"),
    ),
    "sole founder, recovered": Scenario(
        {"election": 2, "wipe": 1},
        {"wipe": "a"},
        prelude=(*_ADD_OTHERS, "crash: abc", "recover: a", *_ADD_OTHERS),
        founders="a",
        reaches=("a is suspect (split)",),
    ),
    # ── stale copies that a peer notices ───────────────────────────────────────────────────────────
    "restarts": Scenario(
        {"election": 1, "crash": 1},
        {"election": "c", "crash": "a b"},
        prelude=_TAIL,
        lagging=True,
        reaches=("elects c in term 4",),
    ),
    "restart after a refused vote": Scenario(
        {"election": 1, "crash": 1},
        {"election": "c", "crash": "a b"},
        prelude=(SETTLE, "a appends a write", "a replicates to b"),
        lagging=True,
        slow_elections=True,
        reaches=("refuses c",),
    ),
    "stale follower": Scenario(
        {"election": 1, "write": 1, "copy": 1, "roll back": 1},
        {"copy": "b", "roll back": "b", "election": "c"},
        lagging=True,
        reaches=("b is suspect (stale)", "deletes a quarantine"),
    ),
    "stale leader": Scenario(
        {"election": 1, "write": 1, "copy": 1, "roll back": 1},
        {"copy": "a", "roll back": "a", "election": "c"},
        lagging=True,
        reaches=("a is suspect (stale)",),
    ),
    "stale tail": Scenario(
        {"election": 1, "copy": 1, "roll back": 1},
        {"copy": "a", "roll back": "a", "election": "a"},
        prelude=_TAIL,
        lagging=True,
        lone_terms=True,
        reaches=("a is suspect (stale)", "elects a in term 4"),
    ),
    "stale term": Scenario(
        {"election": 1, "roll back": 1},
        {"roll back": "a", "election": "c"},
        prelude=(SETTLE, "b stands for election", "copy: a"),
        lagging=True,
        slow_elections=True,
        reaches=("a is suspect (stale)", "a elects b in term 3", "a elects c in term 3"),
    ),
    "stale vote": Scenario(
        {"election": 1, "roll back": 1},
        {"roll back": "a", "election": "c"},
        prelude=(SETTLE, "b stands for election", "a learns term 3 from b", "copy: a"),
        lagging=True,
        lone_terms=True,
        slow_elections=True,
        reaches=("a is suspect (stale)", "a elects b in term 3", "a elects c in term 3"),
    ),
    "forgetful peers": Scenario(
        {"election": 1, "crash": 1},
        {"crash": "a"},
        prelude=(SETTLE, "copy: b", "a appends a write", "a replicates to b", "roll back: b", "b starts"),
        lagging=True,
        reaches=("replaces b",),
    ),
    "stale log": Scenario(
        {"election": 1, "mount copy of log": 1},
        {"mount copy of log": "b", "election": "b"},
        prelude=(SETTLE, "copy: b", "a appends a write", "a replicates to b"),
        lagging=True,
        reaches=("b is suspect (stale)", "mount log: b"),
    ),
    # ── stale copies that participate ──────────────────────────────────────────────────────────────
    "copy of a sole founder": Scenario(
        {"election": 2, "roll back": 1, "crash": 1},
        {"roll back": "a", "crash": "bc"},
        prelude=(SETTLE, "copy: a", *_ADD_OTHERS),
        founders="a",
        waived=(ONE_LOG,),
        reaches=("a elects itself", "a is suspect (split)"),
    ),
    "unnoticed copy": Scenario(
        {"election": 1, "write": 1, "roll back": 1},
        {"roll back": "b", "election": "b c"},
        prelude=(SETTLE, "copy: b"),
        partitions=True,
        lagging=True,
        waived=(ONE_LOG, SERVES),
        reaches=("a notices a fork",),
    ),
    "unnoticed copy of the leader": Scenario(
        {"election": 1},
        prelude=(SETTLE, "copy: a", "a appends a write", "a replicates to b", "roll back: a", "crash: b"),
        lagging=True,
        waived=(ONE_LOG, KEPT),
        reaches=("c elects a in term 3",),
    ),
    "disk snapshots": Scenario(
        {"election": 1, "write": 1},
        {"election": "b"},
        prelude=_SNAPSHOTS,
        lagging=True,
        waived=(ONE_LOG,),
        reaches=("elects b in term 3",),
    ),
    "disk snapshots, one starts late": Scenario(
        {"election": 1, "write": 1},
        {"election": "c"},
        prelude=(
            *_SNAPSHOTS,
            "b starts",
            "c starts",
            "c elects b in term 3",
            "b replicates to c",
            "b replicates to c",
        ),
        lagging=True,
        waived=(ONE_LOG,),
        reaches=("elects c in term 4",),
    ),
    "disk snapshots, two elections": Scenario(
        {"election": 2},
        {"election": "b c"},
        prelude=_SNAPSHOTS,
        lagging=True,
        waived=(ONE_LOG, NO_SPLICE),
        reaches=("elects c in term 4",),
    ),
    "fork and damage": Scenario(
        {"election": 1, "wipe log": 1, "roll back log": 1, "damage file": 1},
        {"election": "b", "wipe log": "a", "roll back log": "a", "damage file": "a"},
        prelude=(
            SETTLE,
            "copy: abc",
            "a appends a write",
            "crash: a",
            "roll back: bc",
            "b starts",
            "c starts",
        ),
        waived=(ONE_LOG,),
        reaches=("replaces a",),
    ),
    "two leaders of a term, and damage": Scenario(
        {"election": 1},
        {"election": "b"},
        prelude=(
            *(SETTLE, "copy: bc", "c elects b in term 3", *("b appends a write",) * 4),
            *("b replicates to a", "damage file: a", "roll back: bc"),
        ),
        lagging=True,
        waived=(ONE_LOG,),
        reaches=("gives a its seat",),
    ),
    "fork and compaction": Scenario(
        {"election": 1, "write": 3},
        {"election": "b"},
        prelude=(SETTLE, "copy: bc", "a appends a write", "a appends a write", "crash: a", "roll back: bc"),
        compacts=True,
        waived=(ONE_LOG,),
        reaches=("elects b",),
    ),
    "short fork and compaction": Scenario(
        {"election": 1, "write": 3},
        {"election": "b"},
        prelude=(SETTLE, "copy: bc", "a appends a write", "crash: a", "roll back: bc"),
        compacts=True,
        waived=(ONE_LOG,),
        reaches=("elects b",),
    ),
    # ── operators ──────────────────────────────────────────────────────────────────────────────────
    "restore": Scenario(
        {"election": 2, "restore": 2, "restore alone": 1},
        {"election": "a b", "restore": "a bc", "restore alone": "a"},
        prelude=(SETTLE, "wipe: b", SETTLE),
        reaches=("elects b in term 2",),
    ),
    "restore beside an old member": Scenario(
        {"election": 1, "crash": 1},
        {"crash": "bc"},
        prelude=(
            SETTLE,
            "wipe: b",
            SETTLE,
            "crash: a",
            "restore: bc",
            "b starts",
            "c starts",
            "c elects b in term 2",
        ),
        reaches=("a starts", "elects c in term 3"),
    ),
    "restore twice": Scenario(
        {"election": 2, "restore": 1},
        {"election": "a", "restore": "a"},
        prelude=("restore: abc", "b starts", "c starts"),
        partitions=True,
        reaches=("c elects a in term 2",),
    ),
    "restore a member again": Scenario(
        {"election": 1, "restore": 1},
        {"election": "c", "restore": "a"},
        prelude=(
            "restore: abc",
            "b starts",
            "c starts",
            "a starts without reaching c",
            "c elects b in term 2",
        ),
        partitions=True,
        lagging=True,
        waived=(ONE_LOG, ONE_DIRECTORY, TRUSTED, SERVES, HEALS),
        reaches=("a elects c in term 3",),
    ),
    "restored cluster": Scenario(
        {"election": 1, "unmount": 1},
        {"unmount": "c bc"},
        prelude=("restore: abc", SETTLE),
        reaches=("replaces c",),
    ),
    "recover": Scenario(
        {"election": 2, "recover": 1, "add": 1, "crash": 1},
        {"recover": "a", "crash": "bc", "add": "b"},
        reaches=("b is suspect (superseded)", "gives b its seat"),
    ),
    "recover the one that lags": Scenario(
        {"election": 1, "recover": 1, "add": 1},
        {"recover": "c", "add": "b", "election": "c"},
        prelude=(SETTLE, "a appends a write", "a replicates to b", "wipe: a"),
        lagging=True,
        reaches=("gives b its seat",),
    ),
    "recover beside one without the ID": Scenario(
        {"election": 1, "recover": 1, "add": 1, "damage file": 1},
        {"recover": "a", "add": "c", "damage file": "c", "election": "a"},
        prelude=(*_C_LAGS, "wipe: b"),
        lagging=True,
        reaches=("c is suspect (superseded)",),
    ),
    "recover beside another history": Scenario(
        {"election": 1, "recover": 1},
        {"recover": "a", "election": "a"},
        prelude=(SETTLE, "unmount: abc", *_STARTED),
        reaches=("names the history", "mount: b"),
    ),
    "recover beside a named history": Scenario(
        {"election": 1, "recover": 1},
        {"recover": "a", "election": "a"},
        prelude=(SETTLE, *_SECOND_BOOTSTRAP, "mount: b"),
        reaches=("a elects itself",),
    ),
    "recover, upgraded": Scenario(
        {"election": 1, "recover": 1, "add": 1},
        {"recover": "a", "add": "b"},
        prelude=(*_UPGRADED, "wipe: c"),
        reaches=("b is suspect (superseded)",),
    ),
    "recover twice": Scenario(
        {"election": 1, "recover": 1, "add": 1},
        {"recover": "a", "add": "b", "election": "a"},
        prelude=(SETTLE, "wipe: c", "recover: a", SETTLE, "add: c", SETTLE),
        reaches=("gives b its seat",),
    ),
    "recover beside a restore": Scenario(
        {"election": 1, "recover": 1, "crash": 1},
        {"recover": "a", "crash": "bc"},
        prelude=(*_UPGRADED, "restore: bc", SETTLE),
        reaches=("a elects itself",),
    ),
    "force flag": Scenario(
        {"election": 1, "give force flag": 1, "add": 1, "crash": 1},
        {"give force flag": "a abc", "crash": "abc", "add": "b"},
        reaches=("a elects itself", "gives b its seat"),
    ),
    "damage": Scenario(
        {"election": 1, "damage store": 1, "damage snapshot": 1, "install bug": 1},
        {"damage store": "abc", "install bug": "abc", "damage snapshot": "b", "election": "a"},
        reaches=("a is halted", "replaces b"),
    ),
}
