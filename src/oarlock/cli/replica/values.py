"""`oarlock replica get` and `set`: read and write the values of named structures as JSON."""

import json
import math
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import Failure
from oarlock.cli.flags import Command, command
from oarlock.cli.options import json_option
from oarlock.cli.output import json_line
from oarlock.cli.replica.client import as_json, client_options, report
from oarlock.errors import UsageError
from oarlock.host.text_files import decode_text
from oarlock.ready.wording import json_text

if TYPE_CHECKING:
    from oarlock.cli.replica.inspector import Inspector
    from oarlock.library.named.state.summaries import Summary

_INPUT_BYTES_MAX = 16 << 20
"""No request can be larger."""


@command("get")
@click.argument("name")
@click.argument("item", metavar="[KEY]", required=False)
@click.option("--prefix", default="", help="Without KEY: only the keys that begin with this.")
@client_options
@json_option
def _get(name: str, item: str | None, prefix: str, **options: Any) -> None:
    """Print a value as JSON. This needs none of the application's classes.

    NAME is a dictionary, a counter or a set. For a queue, KEY is the ID of a job. Without KEY, print all keys
    with their values. The exit code is 1 if a dictionary lacks the key.

    \b
      oarlock replica get settings banner
    """
    from oarlock.cli.replica.inspector import inspecting

    if item is not None and prefix:
        raise UsageError("give either KEY or --prefix")
    with inspecting(options) as inspector:
        found = inspector.existing(name)
        if item is None:
            _print_all(_scan(inspector, found, prefix), options["write_out"] == "json")
            return
        value = read_value(inspector, found, item)
        click.echo(
            json_line(value) if options["write_out"] == "json" else f"{json_text(value, 2)}\n", nl=False
        )


def read_value(inspector: Inspector, found: Summary, key: str) -> Any:
    """Return the value of a key as JSON data. Raises `Failure` if a dictionary or a queue lacks it."""
    from oarlock.library.named.client.json_values import to_json
    from oarlock.library.named.state.structures import Structures

    if found.kind == "queue":
        return inspector.job(found.name, key)
    if found.kind == "counter":
        return inspector.query(Structures.counter_get, found.name, key)
    if found.kind == "set":
        return inspector.query(Structures.set_contains, found.name, key)
    if (stored := inspector.query(Structures.dict_get, found.name, key)) is None:
        raise Failure(f"{found.name!r} has no key {key!r:.200}")
    return to_json(stored)


def _pages(inspector: Inspector, kind: str, name: str, prefix: str) -> Iterator[Any]:
    from oarlock.library.named.state.structures import Structures

    first: str | None = ""
    while first is not None:
        page, first = inspector.query(getattr(Structures, f"{kind}_page"), name, first, prefix)
        yield page


def _scan(inspector: Inspector, found: Summary, prefix: str) -> Iterator[tuple[str, Any]]:
    from oarlock.library.named.client.json_values import to_json

    if found.kind == "queue":
        raise UsageError(
            f"{found.name!r} is a queue: give the ID of a job, which `oarlock replica jobs` lists"
        )
    for page in _pages(inspector, found.kind, found.name, prefix):
        for key in sorted(each for each in page if each.startswith(prefix)):
            value: Any = True if found.kind == "set" else page[key]
            yield key, to_json(value) if found.kind == "dict" else value


def _print_all(items: Iterator[tuple[str, Any]], in_one_line: bool) -> None:
    """Print one object while its items arrive, because a structure can be as large as the memory."""
    indent, separator = "" if in_one_line else "\n  ", "{"
    for key, value in items:
        click.echo(f"{separator}{indent}{json_text(key)}: {json_text(value)}", nl=False)
        separator = ","
    click.echo("{}" if separator == "{" else f"{indent[:1]}}}")


@click.command("set", cls=Command, context_settings={"ignore_unknown_options": True})  # VALUE may be -1
@click.argument("name")
@click.argument("item", metavar="KEY")
@click.argument("value")
@click.option(
    "--ttl", type=click.FloatRange(0, min_open=True), help="Seconds until the key expires. [as before]"
)
@click.option("--force", is_flag=True, help="Store a value even if it is unlike the dictionary's others.")
@client_options
@json_option
def _set(name: str, item: str, value: str, ttl: float | None, force: bool, **options: Any) -> None:
    """Store a value that is given as JSON, and print the old one.

    Plain text that is not JSON counts as a string, and - reads the JSON from standard input. A value of
    another type than the dictionary's others is refused, because the application could not read it. A counter
    takes an integer, and a set true or false. A new NAME becomes a dictionary.

    \b
      oarlock replica set texts banner sale
      oarlock replica set limits ann '{"daily": 500}'
    """
    from oarlock.cli.replica.inspector import inspecting

    if value.startswith("--"):  # A text with this beginning can be written as a JSON string.
        raise click.NoSuchOption(value)
    data = _parse(value)
    with inspecting(options) as inspector:
        found = inspector.find(name)
        if found is None or found.kind == "dict":
            existed, previous = _set_value(inspector, name, item, data, ttl, force)
        elif found.kind == "queue":
            raise UsageError(f"{name!r} is a queue, whose jobs can only be retried or deleted")
        else:
            change = _set_count if found.kind == "counter" else _set_membership
            existed, previous = True, change(inspector, name, item, data, ttl)
    text = f"Set {item!r} in {name!r}. It was {json_text(previous)}"
    if not existed:
        text = f"Added {item!r} to {'the new dictionary ' if found is None else ''}{name!r}."
    report(options, text, existed=existed, previous=previous)


def _parse(value: str) -> Any:
    if value == "-":
        if len(data := sys.stdin.buffer.read(_INPUT_BYTES_MAX + 1)) > _INPUT_BYTES_MAX:
            raise UsageError(f"standard input has more than {_INPUT_BYTES_MAX:,} bytes")
        try:  # Plain text is not accepted here, because it could be the error message of a failed `get`.
            return json.loads(decode_text(data, "standard input"))
        except (ValueError, RecursionError) as error:
            raise UsageError(f"standard input is not valid JSON: {error}") from None
    value.encode()  # `as_json` would replace what is not UTF-8
    return json.loads(as_json(value))


def _set_value(
    inspector: Inspector, name: str, key: str, data: Any, ttl: float | None, force: bool
) -> tuple[bool, Any]:
    """Store a dictionary's value. Return whether the key existed, and its previous value."""
    from oarlock.library.named.client.json_values import from_json, read_plain, to_json, write_plain
    from oarlock.library.named.client.resemblance import types_for
    from oarlock.library.named.state.structures import Structures

    value, previous = from_json(data), inspector.query(Structures.dict_get, name, key)
    stored = [previous, *next(_pages(inspector, "dict", name, "")).values()]
    try:
        types = types_for(value, list(filter(None, map(read_plain, filter(None, stored)))))
    except UsageError as error:
        if not force:
            advice = "If its type allows this value, pass --force"
            if isinstance(data, int | float | None):
                advice = f"To store a text, write '\"{json_text(data)}\"'. {advice}"
            raise UsageError(
                f"nothing was stored, because the application may be unable to read it: {error}. {advice}"
            ) from None
        types = b""
    encoded = write_plain(value, types)
    if ttl is not None:
        inspector.submit(Structures.dict_set, name, key, encoded, ttl)
    else:
        if not inspector.submit(Structures.dict_replace_keeping_ttl, name, key, previous, encoded):
            raise Failure(f"nothing was stored, because {key!r:.200} has just changed: try again")
    return previous is not None, None if previous is None else to_json(previous)


def _set_count(inspector: Inspector, name: str, key: str, count: Any, ttl: float | None) -> int:
    if type(count) is not int or not -(2**63) <= count < 2**63:
        raise UsageError(f"{name!r} is a counter, so the value has to be an integer of at most 64 bits")
    counter = inspector.cluster.counter(name)

    async def replace() -> int:
        left = ttl or await counter.ttl(key)
        async with inspector.cluster.transaction() as steps:
            previous = steps.on(counter).pop(key)
            steps.on(counter).add(key, count, left if left and left < math.inf else None)
        return previous.result

    return inspector.run(replace())


def _set_membership(inspector: Inspector, name: str, item: str, contained: Any, ttl: float | None) -> bool:
    if type(contained) is not bool or ttl is not None:
        raise UsageError(f"{name!r} is a set, so the value has to be true or false, without --ttl")
    items = inspector.cluster.set(name)
    return not inspector.run(items.add(item)) if contained else inspector.run(items.discard(item))


COMMANDS = (_get, _set)
