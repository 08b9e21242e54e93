"""`oarlock txn`: reads a transaction from standard input, in etcdctl's syntax.

The input has three lists: comparisons, operations to run if all comparisons hold, and operations to run
otherwise. Each item is one line, and an empty line ends each list::

    value("owner") = "nobody"

    put owner me
    get car

    get owner

"""

import re
from collections.abc import Callable, Iterator
from typing import Any

import click

from oarlock.cli.etcd import kv
from oarlock.cli.etcd.connection import ask
from oarlock.cli.failure import INVALID_INPUT, Failure
from oarlock.cli.flags import command
from oarlock.cli.options import client_options
from oarlock.cli.output import show
from oarlock.cli.quoting import QUOTED, unquoted
from oarlock.cli.standard_input import input_lines, read_command
from oarlock.client import txn
from oarlock.rpc.etcd_pb import rpc_pb2

_COMPARISON = re.compile(rf"(\w+)\(({QUOTED})\)\s*(=|!=|<|>)\s*({QUOTED})")
_TARGETS = {
    **dict.fromkeys(("ver", "version"), "version"),
    **dict.fromkeys(("c", "create"), "create_revision"),
    **dict.fromkeys(("m", "mod"), "mod_revision"),
    **dict.fromkeys(("val", "value"), "value"),
    "lease": "lease",
}
_COMMANDS = {"put": kv.put_command, "get": kv.get_command, "del": kv.del_command}
_NUMBERS = range(-(2**63), 2**63)


@command("txn")
@click.option("-i", "--interactive", is_flag=True, help="Prompt for each list.")
@client_options()
def txn_command(interactive: bool, **options: Any) -> None:
    """Run several operations atomically, depending on comparisons.

    Standard input has three lists, with one item per line and an empty line after each list: the comparisons,
    the operations to run if all comparisons hold, and the operations to run otherwise.

    \b
    Comparisons   value("KEY") = "VALUE"; or version, create, mod, lease
                  with =, !=, < or >
    Operations    put, get and del, with their options
    """
    numbered = enumerate(input_lines(), 1)

    def read[Item](prompt: str, parse: Callable[[str], Item]) -> Iterator[Item]:
        if interactive:
            click.echo(prompt)
        for number, line in numbered:
            if not line.strip():
                return
            try:
                yield parse(line.strip())
            except click.ClickException as error:
                message = f"line {number}: {error.format_message()}: {line}"
                raise Failure(message, INVALID_INPUT) from None
        raise Failure(
            "the input ends before the transaction is complete: end each list with an empty line",
            INVALID_INPUT,
        )

    request = rpc_pb2.TxnRequest(
        compare=list(read("compares:", comparison)),
        success=list(read("success requests (get, put, del):", operation)),
        failure=list(read("failure requests (get, put, del):", operation)),
    )
    response = ask(options, "KV/Txn", request, write=True)
    show(options, response, _answer(response, options))


def comparison(line: str) -> rpc_pb2.Compare:
    """Parse a comparison such as `version("key") > "3"`.

    Raises:
        click.UsageError: The line is not a comparison.
    """
    match = _COMPARISON.fullmatch(line)
    if match is None or match[1] not in _TARGETS:
        raise click.UsageError('malformed comparison; write it like value("key") = "x"')
    name, sign = _TARGETS[match[1]], match[3]
    try:
        key, text = unquoted(match[2]), unquoted(match[4])
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    operand = text if name == "value" else _number(text, match[4], 16 if name == "lease" else 10)
    field: txn.Field = getattr(txn, name)(key)
    return {"=": field.__eq__, "!=": field.__ne__, "<": field.__lt__, ">": field.__gt__}[sign](operand)


def _number(text: bytes, written: str, base: int) -> int:
    digits = rb"(0[xX])?[0-9a-fA-F]+" if base == 16 else rb"[0-9]+"
    if len(text) > 40 or not re.fullmatch(rb"[-+]?" + digits, text):
        raise click.UsageError(f"{written} is not a number")
    if (number := int(text, base)) not in _NUMBERS:
        raise click.UsageError(f"{written} does not fit in 64 bits")
    return number


def operation(line: str) -> rpc_pb2.RequestOp:
    """Parse `put`, `get` or `del`, with the arguments and options of these commands.

    Raises:
        click.ClickException: The line is not an operation.
    """
    name, options = read_command(line, _COMMANDS)
    match name:
        case "put":
            return rpc_pb2.RequestOp(request_put=kv.put_request(options))
        case "get":
            return rpc_pb2.RequestOp(request_range=kv.get_request(options))
        case _:
            return rpc_pb2.RequestOp(request_delete_range=kv.del_request(options))


def _answer(response: rpc_pb2.TxnResponse, options: dict[str, Any]) -> bytes:
    parts = [b"SUCCESS\n" if response.succeeded else b"FAILURE\n"]
    for one in response.responses:
        match one.WhichOneof("response"):
            case "response_put":
                parts.append(kv.put_lines(one.response_put, options))
            case "response_range":
                parts.append(kv.get_lines(one.response_range, options))
            case _:
                parts.append(kv.del_lines(one.response_delete_range, options))
    return b"\n".join(parts)
