"""Runs the model checks with larger bounds than the tests: `python -m tests.model --help`."""

import argparse
import sys
import time
from collections.abc import Iterator
from dataclasses import replace

from tests.model import core
from tests.model.explorer import STATES_MAX, Model, explore
from tests.model.life_cycle import LifeCycle, Scenario
from tests.model.scenarios import SCENARIOS


def larger(scenario: Scenario, more: int) -> Scenario:
    """Return a scenario with more elections and writes, in which any member may stand."""
    if not more:
        return scenario
    bounds = {kind: scenario.bounds.get(kind, 0) + more for kind in ("election", "write")}
    victims = {kind: names for kind, names in scenario.victims.items() if kind != "election"}
    return replace(scenario, bounds={**scenario.bounds, **bounds}, victims=victims)


def models(names: list[str], more: int) -> Iterator[tuple[str, Model]]:
    for name, scenario in SCENARIOS.items():
        if not names or name in names or "life cycle" in names:
            yield name, LifeCycle(larger(scenario, more))
    for name, bounds in (core.LARGER if more else core.SCENARIOS).items():
        if not names or name in names or "core" in names:
            yield f"core: {name}", core.Core(bounds)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.model", description="Runs the model checks.")
    parser.add_argument("names", nargs="*", help="scenarios, 'life cycle' or 'core'; by default all")
    parser.add_argument(
        "--more", type=int, default=1, help="additional elections and writes; 0 as in the tests"
    )
    parser.add_argument("--states", type=int, default=STATES_MAX, help="where a scenario stops, incomplete")
    options = parser.parse_args()
    runs = violations = 0
    for name, model in models(options.names, options.more):
        began = time.process_time()
        result = explore(model, options.states)
        print(f"{name} ({time.process_time() - began:.1f} s): {result}", flush=True)
        runs, violations = runs + 1, violations + bool(result.violation)
    if not runs:
        parser.error("there is no such scenario: see tests/model/scenarios.py and tests/model/core.py")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
