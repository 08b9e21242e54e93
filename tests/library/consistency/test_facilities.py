"""Loggers, metrics and lazy settings need no declaration, and hide no state beside or inside them."""

import sys
from types import ModuleType

import pytest
import structlog

from oarlock.library.builds.identity import identify_build
from oarlock.library.versions.code_identity import survey_code
from oarlock.machine.built_in.tenure import AUTOMATIC
from oarlock.machine.snapshots.census import Slicing
from tests.library.consistency.test_analysis import (
    OWN_METHODS,
    after_deployment,
    caches_in,
    deploy,
    objection,
    snapshot_of,
)
from tests.machine.snapshots.test_caches import call

__all__ = ["deploy"]

DJANGO = "import django.conf\nsettings = django.conf.LazySettings()\n"
CONFIGURED = DJANGO + "settings.configure(LIMIT=5, SEEN=[], FEES={'oar': 1})\n"
PROMETHEUS = "from prometheus_client import *\nregistry = CollectorRegistry()\n"
COUNTER = "Counter('sales', 'Items sold', registry=registry)"
CACHING = "import structlog\nstructlog.configure(cache_logger_on_first_use=True)\n"
FACILITIES = {
    "structlog": ("import structlog", "structlog.get_logger()", "{}.debug(item)"),
    "cached structlog": (CACHING, "structlog.get_logger()", "{}.bind(item=item).debug('sold')"),
    "bound structlog": ("import structlog", "structlog.get_logger().bind(shop=1)", "{}.debug(item)"),
    "loguru": ("import loguru", "loguru.logger.bind(shop=1)", "{}.trace(item)"),
    "counter": (PROMETHEUS, COUNTER, "{}.inc()"),
    "labels": (PROMETHEUS, "Gauge('stock', '', ['item'], registry=registry)", "{}.labels(item).dec()"),
    "timer": (PROMETHEUS, "Histogram('seconds', '', registry=registry)", "with {}.time(): pass"),
    "OpenTelemetry": (
        "from opentelemetry.sdk.metrics import MeterProvider",
        "MeterProvider(shutdown_on_exit=False).get_meter('shop').create_counter('sales')",
        "{}.add(1)",
    ),
    "Django": (CONFIGURED, "settings", "assert len(item) < {0}.LIMIT + sum(dict({0}.FEES).values())"),
}
HELPER = "class Helper:\n    def __init__(self): self.held = VALUE\n"
PLACES = {
    "attribute": ({"init": "self.held = VALUE"}, "self.held"),
    "annotated": ({"body": "held: object", "init": "self.held = VALUE"}, "self.held"),
    "type for checkers": ({"body": "held: 'Unknown'", "init": "self.held = VALUE"}, "self.held"),
    "class attribute": ({"body": "held: 'Unknown' = VALUE"}, "self.held"),
    "item": ({"init": "self.held = {'a': (VALUE,)}"}, "self.held['a'][0]"),
    "helper": ({"top": HELPER, "init": "self.helper = Helper()"}, "self.helper.held"),
    "part": (
        {
            "top": "class Till(oarlock.StateMachine):\n    cash: int = 0\n"
            "    def __init__(self): self.held = VALUE",
            "body": "till: Till",
            "init": "self.till = Till()",
        },
        "self.till.held",
    ),
    "global": ({"top": "held = VALUE"}, "held"),
    "global table": ({"top": "HELD = {'a': VALUE}"}, "HELD['a']"),
    "global helper": ({"top": HELPER + "helper = Helper()"}, "helper.held"),
}


@pytest.fixture(autouse=True)
def default_structlog():
    yield
    structlog.reset_defaults()


def program(facility, place):
    (top, value, use), (changes, path) = FACILITIES[facility], PLACES[place]
    changes = {name: text.replace("VALUE", value) for name, text in changes.items()}
    return changes | {"top": f"{top}\n{changes.get('top', '')}", "command": use.format(path)}


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("facility", FACILITIES)
def test_a_facility_needs_no_declaration(deploy, facility, place):
    new = after_deployment(deploy, **program(facility, place))
    assert not objection(new)
    assert not new.findings()


@pytest.mark.parametrize("facility", FACILITIES)
def test_a_state_beside_a_facility_is_captured_in_slices(deploy, facility):
    new = after_deployment(deploy, **program(facility, "attribute"))
    new.adapter.backend.writer.slicing = Slicing(large=1, slice=1)
    assert not objection(new)


def test_a_logger_that_changes_itself_is_no_omission_of_a_class_with_its_own_methods(deploy):
    changes = program("cached structlog", "attribute")
    assert not objection(after_deployment(deploy, **changes, body=OWN_METHODS))


@pytest.mark.parametrize("place", ["attribute", "helper"])
def test_what_a_facility_holds_is_no_part_of_the_build(deploy, place):
    def build():  # A counter holds the time of its creation.
        adapter = deploy(**program("counter", place)).adapter
        return identify_build(AUTOMATIC, adapter, survey_code(adapter)).build

    assert build() == build()


def test_a_metric_survives_a_restore_and_a_trial_restore_does_not_count(deploy):
    hook = "@oarlock.after_restore\n    def count(self): self.held.inc(100)"
    new = after_deployment(deploy, **program("counter", "attribute"), body=hook)
    assert not objection(new)
    assert sys.modules["shop"].registry.get_sample_value("sales_total") == 202


TALLY = f"""{PROMETHEUS}
class Tally:
    def __init__(self): self.sales, self.seen = {COUNTER}, []
    def note(self, item): self.sales.inc(); self.seen.append(item); return len(self.seen)
"""
READING = "{0}.inc(); self.limit = 9 + int({0}._value.get())"
STATE = {
    "beside a metric": {"top": TALLY, "init": "self.tally = Tally()", "command": "self.tally.note(item)"},
    "beside a global metric": {"top": TALLY + "tally = Tally()", "command": "tally.note(item)"},
    "metric that is read": program("counter", "attribute") | {"command": READING.format("self.held")},
    "global table that is read": program("counter", "global table")
    | {"command": READING.format("HELD['a']")},
    "metric that is read from its registry": program("counter", "attribute")
    | {"command": "self.held.inc(); self.limit = 9 + int(registry.get_sample_value('sales_total'))"},
    "own subclass": {
        "top": PROMETHEUS + "class Counter(Counter):\n    def next(self): self.inc()",
        "init": f"self.held = {COUNTER}",
        "command": "self.held.next()",
    },
    "replaced logger": program("structlog", "attribute") | {"command": "self.held = self.held.bind(a=item)"},
    "assigned setting": {"top": CONFIGURED, "command": "settings.LIMIT += 1"},
    "new setting": {"top": CONFIGURED, "command": "settings.N = getattr(settings, 'N', 0) + 1"},
    "list in the settings": {"top": CONFIGURED, "command": "settings.SEEN.append(len(settings.SEEN))"},
    "setting behind an attribute": program("Django", "attribute") | {"command": "self.held.LIMIT += 1"},
    "other lazy object": {
        "top": "from django.utils.functional import SimpleLazyObject\nseen = SimpleLazyObject(list)",
        "command": "seen.append(len(seen))",
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("case", STATE)
def test_what_commands_change_and_read_is_still_no_facility(deploy, case):
    message = objection(after_deployment(deploy, **STATE[case]))
    assert not objection(after_deployment(deploy, **STATE[case], caches=caches_in(message)))


@pytest.mark.parametrize(
    ("command", "is_state"),
    [
        ("assert settings.LIMIT > settings.FEES[item]", False),
        ("settings.LIMIT += 1", True),
        ("settings.FEES[item] += 1", True),
    ],
)
def test_settings_are_first_loaded_by_a_command(deploy, monkeypatch, command, is_state):
    monkeypatch.setitem(sys.modules, "shop_settings", module := ModuleType("shop_settings"))
    vars(module).update(LIMIT=5, FEES={"oar": 1}, TIME_ZONE=None)  # Django would set the process's zone.
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop_settings")
    shop = deploy(top=DJANGO, command=command)
    snapshot_of(shop)
    assert not sys.modules["shop"].settings.configured
    assert call(shop.adapter, "sell", "oar") is None
    assert bool(objection(shop)) == is_state
