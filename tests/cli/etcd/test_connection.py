"""etcdctl's TLS options, which the commands share."""

import ssl
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from oarlock.cli.etcd.connection import tls_context
from oarlock.cli.flags import command
from oarlock.cli.options import tls_options
from oarlock.errors import UsageError
from oarlock.tls.authority import Authority


def context_for(*arguments: str, **environment: str) -> ssl.SSLContext | None:
    found: list[ssl.SSLContext | None] = []

    @command("look")
    @click.argument("keys", nargs=-1)
    @tls_options
    def look(keys: tuple[str, ...], **options: Any) -> None:
        found.append(tls_context(options))

    CliRunner().invoke(look, arguments, env=environment, catch_exceptions=False, standalone_mode=False)
    return found[0]


def test_without_options_only_https_means_tls() -> None:
    assert context_for("--insecure-transport") is None


@pytest.mark.parametrize(
    ("arguments", "environment"),
    [
        (["--insecure-transport=false"], {}),
        (["--insecure-skip-tls-verify", "key"], {}),
        ([], {"ETCDCTL_INSECURE_TRANSPORT": "false"}),
        ([], {"OARLOCK_INSECURE_SKIP_TLS_VERIFY": "true"}),
    ],
)
def test_one_option_is_enough_to_ask_for_tls(arguments: list[str], environment: dict[str, str]) -> None:
    assert context_for(*arguments, **environment) is not None


def test_certificates_can_be_set_by_options_and_by_both_sets_of_variables(tmp_path: Path) -> None:
    alice = Authority(tmp_path).issue("alice")
    assert context_for("--cacert", alice.trusted_ca_file, "--cert", alice.cert_file, "--key", alice.key_file)
    assert context_for(ETCDCTL_CERT=alice.cert_file, OARLOCK_KEY=alice.key_file)
    with pytest.raises(UsageError, match="one of them is missing"):
        context_for("--cert", alice.cert_file)
    with pytest.raises(UsageError, match="/no/such: No such file"):
        context_for(ETCDCTL_CACERT="/no/such")
