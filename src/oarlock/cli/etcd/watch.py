"""`oarlock watch`: prints changes to keys, or runs a program for every change.

The program and its arguments follow `--`, as in `oarlock watch KEY -- echo changed`. `_WatchCommand` removes
the words after `--` before click parses the command line, because click would mistake them for arguments of
`oarlock watch`.
"""

import asyncio
import os
import threading
from asyncio.subprocess import DEVNULL
from typing import Any

import click
import msgspec

from oarlock.cli.etcd.connection import run_client
from oarlock.cli.etcd.kv import range_options
from oarlock.cli.failure import BAD_ARGUMENTS, INTERRUPTED, INVALID_INPUT, Failure
from oarlock.cli.flags import INT64, Command, command
from oarlock.cli.options import client_options
from oarlock.cli.output import as_fields, as_json, header_fields, json_line, lines, pair_lines, show
from oarlock.cli.quoting import as_bytes, quoted
from oarlock.cli.runners import run_program
from oarlock.cli.standard_input import input_lines, read_command
from oarlock.client import Batch, Client, Compacted, Event, KeyValue, Watch
from oarlock.errors import OarlockError, UsageError
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.rpc.grpc import RpcError


class _WatchCommand(Command):
    """The click command of `oarlock watch`. The parameter `command` holds the words after `--`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            separator = args.index("--")
            args, ctx.params["command"] = args[:separator], args[separator + 1 :]
            if not ctx.params["command"]:
                raise Failure("the command after -- is missing", BAD_ARGUMENTS)
        return super().parse_args(ctx, args)


@command("watch", cls=_WatchCommand)
@click.argument("key", required=False, envvar="ETCDCTL_WATCH_KEY")
@click.argument("range_end", required=False, envvar="ETCDCTL_WATCH_RANGE_END")
@click.option("--prefix", is_flag=True, help="Watch all keys that begin with KEY.")
@click.option(
    "--rev", type=INT64, default=0, help="First revision to report, which may be in the past, or 0 for now."
)
@click.option("--prev-kv", is_flag=True, help="Also print the key and value before the change.")
@click.option(
    "--progress-notify", is_flag=True, help="Periodically print the server's revision while nothing changes."
)
@click.option(
    "-i", "--interactive", is_flag=True, help="Read `watch …` and `progress` commands from standard input."
)
@client_options()
def watch_command(interactive: bool, command: list[str] | None = None, **options: Any) -> None:
    """Print changes to KEY, or to all keys from KEY up to, but not including, RANGE_END.

    With `-- COMMAND …`, run the command for every event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,
    ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment.

    If a connection or server fails, the watch resumes on another endpoint, without missing or repeating an
    event.
    """
    if interactive:
        run_client(lambda client: _serve_input(client, options), options)
    else:
        run_client(lambda client: _follow(client, options, command or []), options)


async def _follow(
    client: Client, options: dict[str, Any], command: list[str], watches: list[Watch] | None = None
) -> None:
    """Run one watch until it fails."""
    if options["key"] is None:
        raise Failure("KEY is missing: name a key to watch", BAD_ARGUMENTS)
    watch = client.watch(
        as_bytes(options["key"]),
        revision=options["rev"],
        prev_kv=options["prev_kv"],
        progress_notify=options["progress_notify"],
        **range_options({**options, "from_key": False}),
    )
    try:
        async with watch:
            if watches is not None:
                watches.append(watch)
            async for batch in watch.batches():
                _print(batch, options)
                for event in batch.events if command else ():
                    await _run(command, batch, event)
    except (Compacted, RpcError) as error:
        raise Failure(f"the watch was cancelled: {error}", INTERRUPTED) from None


async def _serve_input(client: Client, options: dict[str, Any]) -> None:
    """Run etcdctl's interactive mode: several concurrent watches."""
    watches: list[Watch] = []
    tasks: list[asyncio.Task[None]] = []
    typed = _input_lines()

    async def follow(chosen: dict[str, Any]) -> None:
        try:
            await _follow(client, chosen, chosen.get("command") or [], watches)
        except (Failure, OarlockError) as error:  # the other watches continue
            click.echo(str(error), err=True)

    def ended(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and task.exception() is not None:
            typed.put_nowait(None)

    try:
        while (line := await typed.get()) is not None:
            if line.strip() == "progress":
                for watch in watches:
                    await watch.request_progress()
                continue
            try:
                _, chosen = read_command(line, {"watch": watch_command})
            except click.ClickException as error:
                click.echo(f"Invalid command {line} ({error.format_message()})", err=True)
                continue
            shown = {name: options[name] for name in ("write_out", "hex")}
            task = asyncio.create_task(follow({**chosen, **shown}))
            task.add_done_callback(ended)
            tasks.append(task)
    finally:
        for task in tasks:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
    for result in results:
        if isinstance(result, Exception):  # for example, the output cannot be written
            raise result
    raise Failure("the input has ended", INVALID_INPUT)


def _input_lines() -> asyncio.Queue[str | None]:
    """Return a queue of the lines of standard input, with None at EOF.

    A daemon thread does the reading, because not every kind of standard input works with an event loop.
    """
    loop = asyncio.get_running_loop()
    queue: asyncio.Queue[str | None] = asyncio.Queue()

    def read() -> None:
        try:
            for line in input_lines():
                loop.call_soon_threadsafe(queue.put_nowait, line)
        except UsageError as error:
            click.echo(str(error), err=True)
        loop.call_soon_threadsafe(queue.put_nowait, None)

    threading.Thread(target=read, daemon=True).start()
    return queue


def _print(batch: Batch, options: dict[str, Any]) -> None:
    header = rpc_pb2.ResponseHeader(**msgspec.structs.asdict(batch.header))
    events = [
        kv_pb2.Event(
            type=kv_pb2.Event.EventType.Value(event.type),
            kv=_message(event.kv),
            prev_kv=_message(event.prev_kv) if event.prev_kv is not None else None,
        )
        for event in batch.events
    ]
    if not events:
        click.echo(f"progress notify: {header.revision}")

    def simple() -> bytes:
        parts = []
        for event in events:
            previous = pair_lines(event.prev_kv, options) if event.HasField("prev_kv") else b""
            kind = kv_pb2.Event.EventType.Name(event.type).encode()
            parts.append(kind + b"\n" + previous + pair_lines(event.kv, options))
        return b"".join(parts)

    def as_etcdctl() -> str:
        rest = {"CompactRevision": 0, "Canceled": False, "Created": False}
        return json_line({"Header": as_json(header), "Events": [as_json(event) for event in events], **rest})

    def fields() -> str:
        found = header_fields(header)
        for event in events:
            found.append(f'"Type" : {kv_pb2.Event.EventType.Name(event.type)}')
            found += as_fields(event.prev_kv, "Prev") if event.HasField("prev_kv") else ()
            found += as_fields(event.kv)
        return lines(found)

    response = rpc_pb2.WatchResponse(header=header, events=events)
    show(options, response, simple, json=as_etcdctl, fields=fields)


def _message(pair: KeyValue) -> kv_pb2.KeyValue:
    return kv_pb2.KeyValue(**msgspec.structs.asdict(pair))


async def _run(command: list[str], batch: Batch, event: Event) -> None:
    """Run the user's command for an event, and wait for it to exit."""
    environment = {
        **os.environ,
        "ETCD_WATCH_REVISION": str(batch.header.revision),
        "ETCD_WATCH_EVENT_TYPE": f'"{event.type}"',
        "ETCD_WATCH_KEY": quoted(event.kv.key),
        "ETCD_WATCH_VALUE": quoted(event.kv.value),
    }
    code = await run_program(command, environment, stdin=DEVNULL)
    if code:
        raise Failure(f"command {' '.join(command)}: exit code {code}")
