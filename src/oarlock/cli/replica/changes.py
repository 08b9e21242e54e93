"""`oarlock replica delete`, `unlock` and `limit`: take data or locks away, and set the limits on sizes."""

import re
from decimal import Decimal
from typing import TYPE_CHECKING, Any, cast

import click

from oarlock.cli.failure import Failure
from oarlock.cli.flags import command
from oarlock.cli.options import json_option
from oarlock.cli.replica.client import client_options, confirm, report, yes_option
from oarlock.cli.replica.jobs import STATES
from oarlock.cli.replica.values import read_value
from oarlock.errors import UsageError
from oarlock.host.escaping import one_line
from oarlock.ready.wording import counted, json_text, shortened, size

if TYPE_CHECKING:
    from oarlock.cli.replica.inspector import Inspector
    from oarlock.library.named.state.summaries import Summary

_SIZE = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,9})?) ?(?:([kmgt])(i?)b?|b?)", re.IGNORECASE)
_NUMBER_MAX = 2**63 - 1
_PREVIEW_MAX = 100


@command("delete")
@click.argument("name")
@click.argument("keys", metavar="[KEY]...", nargs=-1)
@click.option("--dead", is_flag=True, help="Delete all dead letters of a queue.")
@click.option("--all", "whole", is_flag=True, help="Delete the whole structure.")
@yes_option
@client_options
@json_option
def _delete(name: str, keys: tuple[str, ...], dead: bool, whole: bool, **options: Any) -> None:
    """Delete keys, jobs, or a whole structure. This says how much would be lost, and asks.

    \b
      oarlock replica delete texts banner   # one key
      oarlock replica delete mail 17 18     # two jobs
      oarlock replica delete mail --dead    # the dead letters
      oarlock replica delete mail --all     # the queue with all its jobs
    """
    from oarlock.cli.replica.inspector import inspecting

    if bool(keys) + dead + whole != 1:  # In a script, the list of keys may be empty by accident.
        raise UsageError("give either keys or IDs, --dead for all dead letters, or --all for the structure")
    with inspecting(options) as inspector:
        found = inspector.queue(name) if dead else inspector.existing(name)
        noun = "dead letter" if dead else {"queue": "job", "set": "item"}.get(found.kind, "key")
        if dead:
            count = _delete_dead(inspector, found, options)
        elif keys:
            count = _delete_keys(inspector, found, list(dict.fromkeys(keys)), noun, options)
        else:
            count = _delete_structure(inspector, found, noun, options)
    what = f"{counted(count, noun)} of {name!r}" if keys or dead else f"{name!r} with {counted(count, noun)}"
    report(options, f"Deleted {what}.", deleted=count)


def _delete_dead(inspector: Inspector, queue: Summary, options: dict[str, Any]) -> int:
    if not queue.dead:
        return 0

    def dead_ids() -> set[int]:
        """With --yes, no time passes between the question and the deletion, so nothing has to be listed."""
        return set() if options["yes"] else {job["id"] for job in inspector.jobs(queue.name, "dead")}

    agreed = dead_ids()
    confirm(options, f"This deletes {counted(len(agreed) or queue.dead, 'dead letter')} of {queue.name!r}.")
    if new := dead_ids() - agreed:
        raise Failure(f"nothing was deleted, because {counted(len(new), 'more job')} died since: try again")
    return inspector.run(inspector.cluster.queue(queue.name).clear_dead())


def _delete_keys(
    inspector: Inspector, found: Summary, keys: list[str], noun: str, options: dict[str, Any]
) -> int:
    from oarlock.library.named.state.structures import Structures

    lines = [f"This deletes {counted(len(keys), noun)} of {found.name!r}:"]
    values = {key: read_value(inspector, found, key) for key in keys}
    for key, value in values.items():
        if found.kind == "queue":
            held = f" on {value['worker']}, which may still finish it" if value["state"] == "running" else ""
            lines.append(f"  {key} ({value['state']}{held}): {_preview(value['item'])}")
        elif value or found.kind == "dict":
            lines.append(f"  {key}: {_preview(value)}")
        else:
            raise Failure(f"{found.name!r} has no {noun} {key!r:.200}")
    confirm(options, *lines)
    if not options["yes"]:
        _check_unchanged(inspector, found, values)
    if found.kind == "queue":
        return sum(inspector.submit(Structures.queue_delete, found.name, int(key)) for key in keys)
    method = getattr(Structures, "set_discard" if found.kind == "set" else f"{found.kind}_pop")
    return sum(inspector.submit(method, found.name, key) not in (None, 0) for key in keys)


def _check_unchanged(inspector: Inspector, found: Summary, shown: dict[str, Any]) -> None:
    """Raise `Failure` if a job's state or a dictionary's value has changed. A count may never stand still."""
    for key, before in shown.items():
        now = read_value(inspector, found, key)
        if found.kind == "queue" and now["state"] != before["state"]:
            raise Failure(f"nothing was deleted, because job {key} is {now['state']} by now")
        if found.kind == "dict" and now != before:
            raise Failure(f"nothing was deleted, because {key!r:.200} has changed: try again")


def _preview(value: Any) -> str:
    return shortened(json_text(value), _PREVIEW_MAX)


def _delete_structure(inspector: Inspector, found: Summary, noun: str, options: dict[str, Any]) -> int:
    states = ", ".join(f"{count:,} {state}" for state in STATES if (count := getattr(found, state)))
    contents = f"{counted(found.size, noun)} ({states + '; ' if states else ''}{size(found.bytes)})"
    confirm(options, f"This deletes the whole {found.kind} {found.name!r}, with {contents}.")
    count = inspector.existing(found.name).size
    if count > found.size and not options["yes"]:
        raise Failure(f"nothing was deleted, because there are {counted(count, noun)} by now: try again")
    inspector.run(inspector.cluster.delete(found.name))
    return count


@command("unlock", short_help="Take a lock or a semaphore away from its holders.")
@click.argument("name")
@click.option("--owner", help="Only this holder, as `oarlock replica locks` prints it.")
@yes_option
@client_options
@json_option
def _unlock(name: str, owner: str | None, **options: Any) -> None:
    """Take a lock or a semaphore away from its holders, who get LockLost at once. This asks first.

    The lock of a process that has died needs no command: it expires after its TTL.
    """
    from oarlock.cli.replica.inspector import inspecting
    from oarlock.machine.built_in.lock_table import LockTable

    with inspecting(options) as inspector:
        table = inspector.cluster._built_in_locks()

        def holders() -> dict[str, int]:
            grants = inspector.run(table.query(LockTable.holders, name))
            return {each: grant.token for each, grant in grants.items() if owner in (None, each)}

        if not (owners := holders()):
            who = "nobody holds" if owner is None else f"{owner!r:.200} does not hold"
            raise Failure(f"{who} the lock {name!r:.200}: `oarlock replica locks` lists the holders")
        confirm(
            options,
            f"This takes {name!r} away from {counted(len(owners), 'holder')}:",
            *(f"  {each}" for each in owners),
            "The next waiter gets it at once, even if a holder that hangs is still at work.",
        )
        # Whoever has acquired the lock since the question keeps it, even if it is the same owner.
        same = [each for each, token in holders().items() if owners.get(each) == token]
        released = [each for each in same if inspector.run(table.submit(LockTable.release, name, each))]
    text = (
        f"Took {name!r} away from {', '.join(released)}." if released else f"{name!r} was released meanwhile."
    )
    report(options, text, released=released)


@command("limit", short_help="Show or set the total size limit, or one structure's budget.")
@click.argument("words", metavar="[NAME] [SIZE]", nargs=-1)
@click.option("--items", metavar="COUNT", help="Limit the number of items of NAME; none removes the limit.")
@client_options
@json_option
def _limit(words: tuple[str, ...], items: str | None, **options: Any) -> None:
    """Show or set the limit on all structures together, or the budget of one. No data is removed.

    \b
      oarlock replica limit               # show the total
      oarlock replica limit 2GiB          # set it
      oarlock replica limit mail 100MB    # set a budget
      oarlock replica limit mail none     # remove it
    """
    from oarlock.cli.replica.inspector import inspecting
    from oarlock.library.named.state.structures import Structures

    if len(words) > 2 or (items is not None and not words):
        raise UsageError("give a SIZE for all structures, or a NAME with a SIZE or with --items")
    with inspecting(options) as inspector:
        if not words or (len(words) == 1 and items is None and _is_total(inspector, words[0])):
            before = inspector.overview()
            previous = cast(int, before.limit)
            limit = _bytes(words[0]) if words else previous
            if words:
                inspector.submit(Structures.limit, limit)
            was = f" It was {size(previous)}." if words else ""
            text = f"The structures have {size(before.bytes)}, and their limit is {size(limit)}.{was}"
            report(options, text, bytes=before.bytes, limit=limit)
            _warn_if_full("the structures", before.bytes, limit)
        else:
            _limit_one(inspector, words[0], words[1] if len(words) > 1 else None, items, options)


def _is_total(inspector: Inspector, word: str) -> bool:
    """Return whether the only argument is a size. Raises `UsageError` if it is also a name."""
    if not _SIZE.fullmatch(word):
        return False
    if inspector.find(word) is not None:
        raise UsageError(f"{word!r} is a size and the name of a structure: write the size in another way")
    return True


def _limit_one(
    inspector: Inspector, name: str, budget: str | None, items: str | None, options: dict[str, Any]
) -> None:
    from oarlock.library.named.state.structures import Structures

    found = inspector.existing(name)
    total = None if budget in (None, "none") else _bytes(budget or "")
    if items not in (None, "none") and not re.fullmatch("[0-9]{1,18}", items or ""):
        raise UsageError(f"--items takes a number or none, not {items!r:.50}")
    if budget is not None:
        inspector.run(getattr(inspector.cluster, found.kind)(name).budget(total))
    if items is not None:
        capacity = _NUMBER_MAX if items == "none" else int(items)
        inspector.submit(getattr(Structures, f"{found.kind}_limit"), name, capacity)
    found = inspector.existing(name)
    text = f"{name!r} has {size(found.bytes)} in {counted(found.size, 'item')}, "
    text += "and no budget." if found.budget is None else f"and its budget is {size(found.budget)}."
    text += "" if found.capacity is None else f" It may have {counted(found.capacity, 'item')}."
    report(options, text, bytes=found.bytes, budget=found.budget, size=found.size, items=found.capacity)
    _warn_if_full(repr(name), found.bytes, found.budget)
    _warn_if_full(repr(name), found.size, found.capacity)


def _bytes(text: str) -> int:
    if (found := _SIZE.fullmatch(text)) is None:
        raise UsageError(f"{text!r:.50} is not a size: write it like 500000, 100MB or 2GiB")
    factor = (1024 if found[3] else 1000) ** ("kmgt".index(found[2].lower()) + 1) if found[2] else 1
    if (count := int(Decimal(found[1]) * factor)) > _NUMBER_MAX:
        raise UsageError(f"{text!r} is too large")
    return count


def _warn_if_full(what: str, used: int, limit: int | None) -> None:
    if limit is not None and used >= limit:
        click.echo(one_line(f"Warning: at this limit, every write that adds data to {what} fails."), err=True)


COMMANDS = (_delete, _unlock, _limit)
