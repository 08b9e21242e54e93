"""`oarlock put`, `get`, `del` and `compaction`, with etcdctl's flags and output.

Keys and values are treated as raw bytes, both in the arguments and in the output. `put_request`,
`get_request` and `del_request` build a request from a command's parameters.
"""

import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.etcd.connection import ask, run_client
from oarlock.cli.failure import BAD_ARGUMENTS, Failure
from oarlock.cli.flags import INT64, LEASE_ID, command
from oarlock.cli.options import client_options, consistency_option, range_arguments, together
from oarlock.cli.output import pair_lines, show
from oarlock.cli.quoting import as_bytes, as_text
from oarlock.client import keys
from oarlock.client.calls import decoded
from oarlock.errors import RequestTimeout
from oarlock.host.timeouts import wait_for
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2

if TYPE_CHECKING:
    from oarlock.client import Client

SORT_KEYS = {"CREATE": "create", "KEY": "key", "MODIFY": "mod", "VALUE": "value", "VERSION": "version"}
_REVISION_FILTERS = {
    "min_create": "created at or after",
    "max_create": "created at or before",
    "min_mod": "last modified at or after",
    "max_mod": "last modified at or before",
}


@command("put")
@click.argument("key")
@click.argument("value", required=False)
@click.option(
    "--lease", type=LEASE_ID, default=0, help="Lease to attach: the key is deleted when the lease ends."
)
@click.option("--prev-kv", is_flag=True, help="Also print the previous key and value.")
@click.option("--ignore-value", is_flag=True, help="Keep the key's current value.")
@click.option("--ignore-lease", is_flag=True, help="Keep the key's current lease.")
@client_options()
def put_command(**options: Any) -> None:
    """Set KEY to VALUE. If VALUE is omitted, it is read from standard input."""
    if options["value"] is None and not options["ignore_value"]:
        options["value"] = as_text(sys.stdin.buffer.read()) or None
    response = ask(options, "KV/Put", put_request(options), write=True)
    show(options, response, put_lines(response, options))


@command("get")
@range_arguments("Read")
@click.option("--limit", default=0, type=INT64, help="Maximum number of keys, or 0 for no limit.")
@click.option("--rev", default=0, type=INT64, help="Revision to read, or 0 for the latest.")
@click.option("--order", type=click.Choice(["ASCEND", "DESCEND"], case_sensitive=False), help="Sort order.")
@click.option("--sort-by", type=click.Choice(list(SORT_KEYS), case_sensitive=False), help="Field to sort by.")
@consistency_option("l: linearizable; s: serializable (the server's local data, which may be stale).")
@click.option("--keys-only", is_flag=True, help="Print no values.")
@click.option("--count-only", is_flag=True, help="Print only the number of keys.")
@click.option("--print-value-only", is_flag=True, help="Print only values.")
@together(
    *(
        click.option(
            f"--{name.replace('_', '-')}-rev", default=0, type=INT64, help=f"Only keys {when} this revision."
        )
        for name, when in _REVISION_FILTERS.items()
    )
)
@click.option("--stream", is_flag=True, help="Receive the keys in chunks. Needs Oarlock or etcd 3.7.")
@client_options()
def get_command(**options: Any) -> None:
    """Read KEY, or all keys from KEY up to, but not including, RANGE_END."""
    request = get_request(options)
    if options["print_value_only"] and options["write_out"] != "simple":
        raise Failure("--print-value-only is only for `--write-out=simple`", BAD_ARGUMENTS)
    if options["stream"]:
        response = run_client(lambda client: _streamed(client, request, options["command_timeout"]), options)
    else:
        response = ask(options, "KV/Range", request)
    show(options, response, lambda: get_lines(response, options))


async def _streamed(client: Client, request: rpc_pb2.RangeRequest, seconds: float) -> rpc_pb2.RangeResponse:
    """Read a range with `RangeStream`, and merge its chunks, each of which has to arrive within `seconds`."""
    method, chunk = "KV/RangeStream", rpc_pb2.RangeStreamResponse
    stream, whole = await client._open_stream(method, request, chunk, only=True)
    try:
        while (data := await wait_for(stream.receive(), seconds)) is not None:
            whole.MergeFrom(decoded(method, data, chunk))
    except TimeoutError:
        raise RequestTimeout(seconds, outcome_unknown=False) from None
    return whole.range_response


@command("del")
@range_arguments("Delete")
@click.option("--prev-kv", is_flag=True, help="Also print the deleted keys and values.")
@click.option("--range", is_flag=True, expose_value=False, help="Ignored: RANGE_END needs no confirmation.")
@client_options()
def del_command(**options: Any) -> None:
    """Delete KEY, or all keys from KEY up to, but not including, RANGE_END."""
    response = ask(options, "KV/DeleteRange", del_request(options), write=True)
    show(options, response, lambda: del_lines(response, options))


@command("compaction")
@click.argument("revision", type=INT64)
@click.option("--physical", is_flag=True, help="Wait until the old revisions are removed from the store.")
@client_options()
def compaction_command(revision: int, physical: bool, **options: Any) -> None:
    """Compact the history before REVISION. The current value of every key is kept."""
    ask(options, "KV/Compact", write=True, revision=revision, physical=physical)
    click.echo(f"compacted revision {revision}")


# ---- Requests


def put_request(options: dict[str, Any]) -> rpc_pb2.PutRequest:
    if options["ignore_value"] and options["value"] is not None:
        raise click.UsageError("--ignore-value keeps the current value: omit VALUE")
    if not options["ignore_value"] and options["value"] is None:
        raise click.UsageError("VALUE is missing: give it as an argument or on standard input")
    names = ("lease", "prev_kv", "ignore_value", "ignore_lease")
    chosen: Any = {name: options[name] for name in names}
    return keys.put_request(as_bytes(options["key"]), as_bytes(options["value"] or ""), chosen)


def get_request(options: dict[str, Any]) -> rpc_pb2.RangeRequest:
    if options["keys_only"] and options["count_only"]:
        raise click.UsageError("--keys-only and --count-only cannot be used together")
    chosen: Any = {
        **range_options(options),
        **{name: options[name] for name in ("limit", "keys_only", "count_only")},
        **{f"{name}_revision": max(options[f"{name}_rev"], 0) for name in _REVISION_FILTERS},
        "revision": max(options["rev"], 0),
        "serializable": options["consistency"] == "s",
        "sort_by": SORT_KEYS[options["sort_by"] or "KEY"],
        "descending": options["order"] == "DESCEND",
    }
    return keys.range_request(as_bytes(options["key"]), chosen)


def del_request(options: dict[str, Any]) -> rpc_pb2.DeleteRangeRequest:
    chosen: Any = {**range_options(options), "prev_kv": options["prev_kv"]}
    return keys.delete_request(as_bytes(options["key"]), chosen)


def range_options(options: dict[str, Any]) -> keys.RangeOptions:
    """Return the key range that a command's RANGE_END, `--prefix` or `--from-key` selects."""
    range_end, prefix, from_key = options["range_end"], options["prefix"], options["from_key"]
    if (range_end is not None) + prefix + from_key > 1:
        raise click.UsageError("use only one of RANGE_END, --prefix and --from-key")
    return {"range_end": as_bytes(range_end or ""), "prefix": prefix, "from_key": from_key}


# ---- Responses in the simple format


def put_lines(response: rpc_pb2.PutResponse, options: dict[str, Any]) -> bytes:
    return b"OK\n" + (pair_lines(response.prev_kv, options) if response.HasField("prev_kv") else b"")


def get_lines(response: rpc_pb2.RangeResponse, options: dict[str, Any]) -> bytes:
    if options.get("count_only"):
        return b"%d\n" % response.count
    return _pairs(response.kvs, options, options.get("print_value_only", False))


def del_lines(response: rpc_pb2.DeleteRangeResponse, options: dict[str, Any]) -> bytes:
    return b"%d\n" % response.deleted + _pairs(response.prev_kvs, options)


def _pairs(pairs: Iterable[kv_pb2.KeyValue], options: dict[str, Any], value_only: bool = False) -> bytes:
    return b"".join(pair_lines(pair, options, value_only) for pair in pairs)
