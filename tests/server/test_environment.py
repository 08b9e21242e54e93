"""Environment variables: which ones count as set, and warnings about unknown ones."""

import pytest

from oarlock.errors import UsageError
from oarlock.server.settings import Settings, load_settings


def load(**environment: str) -> Settings:
    return load_settings((), environment)


def test_an_empty_variable_counts_as_not_set() -> None:
    empty = dict.fromkeys(
        ("ETCD_ELECTION_TIMEOUT", "ETCD_PRE_VOTE", "OARLOCK_LEASE_READS", "ETCD_UNKNOWN"), ""
    )
    assert load(**empty) == load()
    assert load(OARLOCK_NAME="", ETCD_NAME="a").name == "a"


@pytest.mark.parametrize("name", ["ETCD_DATA_DIR", "OARLOCK_NAME"])
@pytest.mark.parametrize("value", ['"dd"', "'dd'"])
def test_quotes_do_not_move_the_data_directory(name: str, value: str) -> None:
    with pytest.raises(UsageError, match=f"{name} .*includes quotes"):
        load(**{name: value})


@pytest.mark.parametrize("value", ["dd\r", " dd "])
def test_white_space_from_an_env_file_is_removed(value: str) -> None:
    assert str(load(ETCD_DATA_DIR=value).data_dir) == "dd"
    assert load(ETCD_ELECTION_TIMEOUT=value.replace("dd", "700")).election_timeout == 0.7


def test_carriage_returns_from_a_windows_script_are_removed() -> None:
    settings = load_settings(("--lease-reads\r", "--data-dir", "dd\r"), {})
    assert (settings.lease_reads, str(settings.data_dir)) == (True, "dd")


def test_a_misspelt_variable_gives_a_warning_with_a_suggestion() -> None:
    warnings = load(ETCD_DATADIR="/data", OARLOCK_NMAE="a", ETCD_COLOUR="red").warnings
    assert warnings == (
        "the environment variable ETCD_COLOUR is unknown and has no effect",
        "the environment variable ETCD_DATADIR is unknown and has no effect: did you mean ETCD_DATA_DIR?",
        "the environment variable OARLOCK_NMAE is unknown and has no effect: did you mean OARLOCK_NAME?",
    )


@pytest.mark.parametrize(
    "name",
    [
        *("ETCDCTL_API", "ETCD_VERSION", "ETCD_UNSUPPORTED_ARCH", "ETCD_OPTS", "ETCD_LOCK_KEY", "HOME"),
        *(
            "OARLOCK",
            "OARLOCK_ENDPOINTS",
            "OARLOCK_COMMAND_TIMEOUT",
            "OARLOCK_CACERT",
            "OARLOCK_INSECURE_TRANSPORT",
        ),
        *("ETCD_SERVICE_HOST", "ETCD_SERVICE_PORT", "ETCD_SERVICE_PORT_CLIENT", "ETCD_PORT"),
        *(
            "ETCD_PORT_2379_TCP",
            "ETCD_PORT_2379_TCP_ADDR",
            "ETCD_CLIENT_SERVICE_HOST",
            "OARLOCK_PORT_80_TCP_PROTO",
        ),
    ],
)
def test_variables_of_other_tools_give_no_warning(name: str) -> None:
    assert load(**{name: "1"}).warnings == ()


def test_quotes_do_not_change_the_cluster_token() -> None:
    with pytest.raises(UsageError, match=r"ETCD_INITIAL_CLUSTER_TOKEN .*includes quotes"):
        load(ETCD_INITIAL_CLUSTER_TOKEN='"shop"')
