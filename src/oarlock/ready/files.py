"""Creates, extends and renews the directory with a cluster's files. `library.config_files` reads them."""

import os
import re
import secrets
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.host.addresses import Address, advertised_urls, format_host, is_loopback, parse_peer_url
from oarlock.host.durability import sync, sync_name
from oarlock.host.files import open_descriptor, remove, replace
from oarlock.host.redaction import without_secrets
from oarlock.host.text_files import read_text
from oarlock.library.config_files import ClientFile, MemberFile, read_file
from oarlock.library.identity import BootstrapArguments, initial_members
from oarlock.ready.addresses import PORT_STEP, peer_url_of
from oarlock.ready.tokens import Tokens
from oarlock.ready.toml_text import format_key, with_keys
from oarlock.tls.authority import issue_bundle, new_authority

AUTHORITY, CLIENT, ADMIN = "authority.pem", "client.toml", "admin.toml"
CLIENT_PORT = 7101
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_NUMERIC = re.compile(r".*\.(\d+|0x[0-9a-f]*)\.?|\d+")
"""No name ends with a number. The resolver would reject it, or read 10.0.1 as 10.0.0.1."""


def parse_hosts(words: Iterable[str], others: Iterable[str] = ()) -> dict[str, Address]:
    """Parse ``NAME=HOST[:PORT]`` into client addresses. Members on one host get successive ports.

    Args:
        others: The client URLs of the existing members.
    """
    hosts: dict[str, Address] = {}
    taken = [parse_peer_url(url) for url in others]
    for word in words:
        name, _, place = word.partition("=")
        if not (_NAME.fullmatch(name) and re.fullmatch(r"[\w.:\[\]-]+", place, re.ASCII)):
            raise UsageError(
                f"{without_secrets(word)!r}: write NAME=HOST or NAME=HOST:PORT, as in a=10.0.0.1"
            )
        if name.lower() in ("client", "admin", *map(str.lower, hosts)):  # file names may ignore case
            raise UsageError(f"{word!r}: another file is already called {name}.toml: choose another name")
        place = format_host(place) if is_ip(place) else place
        has_port = re.search(r":\d+$", place)
        address = parse_peer_url(f"https://{place}" + ("" if has_port else f":{CLIENT_PORT}"), name)
        _check_host(word, address.host)
        if taken and is_loopback(taken[0].host) != is_loopback(address.host):
            raise UsageError(f"{word!r}: either all members are on loopback addresses, or none")
        ports = [each.port for each in taken if each.host == address.host]
        if ports and not has_port:
            address = address._replace(port=max(ports) + 1)
        overlaps = any(abs(address.port - port) in (0, PORT_STEP, 2 * PORT_STEP) for port in ports)
        if overlaps or not PORT_STEP < address.port < 65536 - PORT_STEP:
            raise UsageError(f"{word!r}: a member needs PORT and PORT±{PORT_STEP}: choose another port")
        hosts[name] = address
        taken.append(address)
    return hosts


def _check_host(word: str, host: str) -> None:
    if is_ip(host) and ip_address(host).is_unspecified:
        raise UsageError(f"{word!r}: give the address at which the other hosts reach this one")
    if not is_ip(host) and _NUMERIC.fullmatch(host):
        raise UsageError(f"{word!r}: {host} is neither an IP address nor a host name")


def create(directory: Path, hosts: Mapping[str, Address], days: float) -> None:
    """Write the files of a new cluster. Raises `UsageError` if one of them exists."""
    token = secrets.token_hex(8)
    peers = ",".join(f"{name}={peer_url_of(address)}" for name, address in hosts.items())
    initial_members(peers, token)
    for name in (AUTHORITY, CLIENT, ADMIN, *(f"{name}.toml" for name in hosts)):
        if os.path.lexists(directory / name):
            raise UsageError(
                f"{directory / name} exists: choose another directory, or change that cluster with "
                "`oarlock replica add` and `oarlock replica renew`"
            )
    if not directory.exists():
        directory.mkdir(0o700, parents=True)
        sync_name(directory)
        write_new(directory / ".gitignore", "*\n")
    certificate, key = new_authority(f"Oarlock cluster {token}")
    write_new(directory / AUTHORITY, certificate + key)
    for name, who in ((CLIENT, "applications"), (ADMIN, "operators")):
        file = ClientFile(list(map(str, hosts.values())), secrets.token_hex(32), certificate)
        write_new(directory / name, _as_toml(file, who))
    tokens = clients_tokens(directory)
    for name, address in hosts.items():
        text = member_text(directory, name, address, days, tokens, cluster_token=token, initial_cluster=peers)
        write_new(directory / f"{name}.toml", text)


def member_text(
    directory: Path, name: str, address: Address, days: float, tokens: Tokens, **origin: Any
) -> str:
    """Return the content of a new member's file. `origin` has the keys that bootstrap or join a cluster."""
    # A host often resolves its own name to a loopback address. With a name, 0.0.0.0 includes IPv6.
    local = address if is_ip(address.host) or is_loopback(address.host) else address._replace(host="0.0.0.0")
    monitor = Address(local.host if is_loopback(local.host) else "127.0.0.1", local.port + PORT_STEP, False)
    file = MemberFile(
        name=name,
        data_dir=f"{name}.data",
        listen=peer_url_of(local),
        serve=str(local),
        monitor=str(monitor),
        client_tokens=tokens.client,
        admin_tokens=tokens.admin,
        tls=_issue(directory, name, [address.host], days, read_file(directory / ADMIN, ClientFile).tls),
        **origin,
    )
    return _as_toml(file, f"the member {name}")


def clients_tokens(directory: Path) -> Tokens:
    """Return the tokens in the two clients' files of a directory."""
    return Tokens(*([read_file(directory / name, ClientFile).token] for name in (CLIENT, ADMIN)))


def unaccepted_clients(directory: Path) -> list[tuple[Path, Path]]:
    """Return each client's file with each member's file that lacks its token, as after half a rotation."""
    clients = [path for path in (directory / CLIENT, directory / ADMIN) if path.exists()]
    return [
        (client, path)
        for client in clients
        for path, file in member_files(directory).items()
        if read_file(client, ClientFile).token not in (*file.client_tokens, *file.admin_tokens)
    ]


def member_files(directory: Path) -> dict[Path, MemberFile]:
    """Return the members' files in a directory, which may contain other TOML files."""
    paths = sorted(directory.glob("*.toml"))
    return {path: read_file(path, MemberFile) for path in paths if "client_tokens" in read_text(path)}


def origin_of(file: MemberFile) -> BootstrapArguments:
    """Return how a member bootstraps or joins its cluster. Raises `UsageError`."""
    return BootstrapArguments.of(
        file.name, file.cluster_token, file.initial_cluster, file.join, file.peer_url
    )


def hosts_of(file: MemberFile) -> list[str]:
    """Return the names and addresses that a member's certificate needs. Raises `UsageError`."""
    own = origin_of(file).peer_url
    urls = (own, *advertised_urls(parse_peer_url(file.serve, "serve"), own))
    return sorted({parse_peer_url(url).host for url in urls})


def renew(directory: Path, days: float, check: Callable[[Mapping[Path, MemberFile]], object]) -> list[Path]:
    """Replace the certificate and the key in each member's file, and keep the rest of its text.

    Args:
        check: Called before any file changes, once all are known to belong to the directory's authority.
    """
    texts, members = {}, member_files(directory)
    for path, file in members.items():
        try:
            hosts = hosts_of(file)
        except UsageError as error:
            raise UsageError(f"{path}: {error}") from None
        text = read_text(path)
        bundle = _issue(directory, file.name, hosts, days, file.tls)
        texts[path] = text, _with_keys(path, text, {"tls": bundle})
    if not texts:
        raise UsageError(f"{directory} has no member's file: give the directory from `oarlock replica init`")
    check(members)
    for path, (old, new) in texts.items():
        _replace(path, new, expected=old)
    return list(texts)


def change_endpoints(directory: Path, tls: str, *, add: str = "", remove: str = "") -> None:
    """Update the endpoints in those clients' files of a directory that trust the authority `tls`."""
    for path in (directory / CLIENT, directory / ADMIN):
        if path.exists() and (file := read_file(path, ClientFile)).tls.split() == tls.split():
            urls = [url for url in dict.fromkeys([*file.endpoints, add]) if url not in ("", remove)]
            change_keys(path, read_text(path), {"endpoints": urls})


def change_keys(path: Path, text: str, changes: Mapping[str, Any]) -> None:
    """Replace a file, whose content is `text`, with one that has other values: see `with_keys`."""
    _replace(path, _with_keys(path, text, changes), expected=text)


def _with_keys(path: Path, text: str, changes: Mapping[str, Any]) -> str:
    try:
        return with_keys(text, changes)
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from None


def write_new(path: Path, text: str) -> None:
    """Create a file that only its owner can read. Raises `FileExistsError`."""
    _write(open_descriptor(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL), text)
    sync_name(path)


def _replace(path: Path, text: str, expected: str) -> None:
    """Replace a file atomically, and keep it readable for a member that runs as another user.

    Args:
        expected: The content that the file must still have.
    """
    path, old = path.resolve(), path.stat()
    descriptor, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        _write(descriptor, text)
        with suppress(PermissionError):  # With another group, the mode would let the wrong users read it.
            if hasattr(os, "chown"):  # Windows lacks it
                with suppress(PermissionError):
                    os.chown(temporary, old.st_uid, -1)
                os.chown(temporary, -1, old.st_gid)
            os.chmod(temporary, old.st_mode)
        if read_text(path) != expected:
            raise UsageError(f"{path} was changed by someone else meanwhile: try again")
        replace(Path(temporary), path)
        sync_name(path)
    finally:
        remove(Path(temporary), missing_ok=True)


def _write(descriptor: int, text: str) -> None:
    with open(descriptor, "wb") as file:
        file.write(text.encode())
        file.flush()
        sync(descriptor)


def _issue(directory: Path, name: str, hosts: list[str], days: float, trusted: str) -> str:
    path, trusted = directory / AUTHORITY, "\n".join(map(str.strip, trusted.splitlines()))
    try:
        return issue_bundle(read_text(path), trusted, name, hosts, days)
    except (UsageError, ValueError, TypeError) as error:
        raise UsageError(f"a certificate for {name} needs the cluster's {path}: {error}") from None


def _as_toml(file: ClientFile | MemberFile, who: str) -> str:
    lines = [format_key(key, value) for key, value in msgspec.to_builtins(file).items()]
    return "".join([f"# Oarlock: the file for {who}. Keep it secret.\n", *lines])


def is_ip(host: str) -> bool:
    with suppress(ValueError):
        return bool(ip_address(host))
    return False
