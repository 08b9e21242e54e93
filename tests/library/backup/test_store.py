"""A store publishes only verified backups, and deletes only what a newer one has made obsolete."""

import itertools
from pathlib import Path

import msgspec
import pytest

import oarlock
from oarlock.library.backup import places
from oarlock.library.backup.sites import Site
from oarlock.library.backup.store import BackupStore, open_backup
from oarlock.library.backup_file import write_backup
from oarlock.raft.types import Configuration, Snapshot
from oarlock.storage.snapshot_file import Label

PRODUCTION, COPY = 0xA, 0xB


@pytest.fixture(params=["", "memory:/"], ids=["directory", "url"])
def store(request, tmp_path):
    return BackupStore(f"{request.param}{tmp_path}/store")


@pytest.fixture
def add(store, tmp_path):
    years = itertools.count(2999, -1)  # The clock runs backwards.

    def add(index, history=PRODUCTION, founded=PRODUCTION, seen=None, token="", hosts="ab", omitted=""):
        seen, year = seen or store.catalog(), next(years)
        write_backup(source := tmp_path / str(year), Snapshot(index, 1, Configuration()), [b"state"])
        new = seen.next_of(history, founded, index, f"{year}0101T000000Z")
        if store.add(
            new, open_backup(source), Label(0, None, token, tuple(hosts), omitted=omitted), member=1
        ):
            store.prune(new, 2, seen)
        return new.name

    return add


def put(store, *names):
    for name in names:
        with places.place_at(store.name).create(name, 1) as append:
            append(b"x")
    return names


def test_only_older_backups_and_uploads_of_the_same_history_are_pruned(store, add):
    earlier, first = add(1, COPY), add(2)
    foreign = put(store, "shop.backup", f"{first}.kept", f"0{first}", f"unfinished-b-1-{0:016}.tmp")
    put(store, f"unfinished-a-2-{0:016}.tmp")
    kept = add(3), add(4)
    assert set(store.catalog().names) == {earlier, *foreign, *kept}
    assert (store.catalog().newest().name, store.catalog().conflict()) == (kept[1], "")
    assert [*open_backup(store.path_of(kept[1])).chunks()] == [b"state"]


def test_incomplete_backups_do_not_displace_the_last_complete_one(store, add):
    _, complete = add(1), add(2)
    incomplete = [add(index, omitted="a counter") for index in range(3, 7)]
    assert set(store.catalog().names) == {complete, *incomplete[-2:]}
    again = add(7)
    assert set(store.catalog().names) == {incomplete[-1], again}


def test_an_upload_that_reads_back_wrong_changes_nothing(store, add, monkeypatch):
    before, kind = {add(1), add(2)}, type(places.place_at(store.name))
    read = kind.read
    monkeypatch.setattr(kind, "read", lambda *arguments: read(*arguments).replace(b"state", b"stale"))
    with pytest.raises(oarlock.StorageError, match="the backup is damaged"):
        add(3)
    assert set(store.catalog().names) == before


def test_a_backup_that_another_member_prunes_meanwhile_is_no_failure(store, add, monkeypatch):
    first, ancestors_of = add(1), store._ancestors_of
    store._footers.clear()
    remove = places.place_at(store.name).remove
    monkeypatch.setattr(store, "_ancestors_of", lambda *arguments: remove(first) or ancestors_of(*arguments))
    second = add(2)
    assert store.catalog().names == (second,)


def test_the_slower_of_two_writers_withdraws(store, add):
    first, seen = add(1), store.catalog()
    faster = add(3)
    add(2, seen=seen)
    assert set(store.catalog().names) == {first, faster}


def test_an_unrelated_cluster_is_no_successor(store, add):
    add(5)
    add(9, COPY, founded=COPY)
    assert "backups of 2 clusters" in store.catalog().conflict()


def test_copies_of_one_history_do_not_prune_each_other(store, add):
    names = {add(index) for index in (50, 20, 60, 70, 80)}
    assert set(store.catalog().names) == names
    assert "two copies of one cluster" in store.catalog().conflict()


def test_a_copy_of_the_disks_deletes_no_backup_of_the_original(store, add):
    first = add(1, hosts="ab")
    original = add(2, hosts="bc")
    copies = [add(index, hosts="xy") for index in range(3, 7)]
    catalog = store.catalog()
    assert sorted(catalog.names) == [first, original, *copies[-2:]]
    assert store.rival_of(catalog.newest(), catalog, Site("", frozenset("bc"))).name == first


def test_a_damaged_backup_does_not_hide_that_a_copy_has_taken_over(store, add):
    original, damaged = add(1, hosts="ab"), add(2, hosts="ab")
    places.place_at(store.name).remove(damaged)
    put(store, damaged)
    add(3, hosts="xy")
    assert original in store.catalog().names


def test_a_cluster_that_replaces_its_hosts_in_turn_goes_on_pruning(store, add):
    names = [add(index, hosts=hosts) for index, hosts in enumerate(["ab", "bc", "cd", "de"], 1)]
    assert sorted(store.catalog().names) == names[-2:]


@pytest.mark.parametrize(
    ("token", "hosts", "own", "is_in_doubt"),
    [
        pytest.param("shop", "xy", "ab", True, id="a copy"),
        pytest.param("staging", "ab", "ab", True, id="a copy in another namespace"),
        pytest.param("shop", "xy", "mn", True, id="a copy, and new hosts"),
        pytest.param("shop", "c", "abc", True, id="two recoveries"),
        pytest.param("shop", "xy", "xy", False, id="moved before"),
        pytest.param("", "bc", "mn", False, id="moves now"),
    ],
)
def test_the_sites_decide_whether_a_later_history_is_in_doubt(store, add, token, hosts, own, is_in_doubt):
    add(1, token="shop", hosts="ab")
    add(2, COPY, token=token, hosts=hosts)
    catalog = store.catalog()
    assert bool(store.rival_of(catalog.newest(), catalog, Site("shop", frozenset(own)))) == is_in_doubt


@pytest.mark.parametrize("url", ["ftp://me:hun/ter@2@host/x", "ftp://hunter@host", "ftp://host/x?key=hunter"])
def test_credentials_are_not_shown(url):
    with pytest.raises(places.StoreFailure) as raised, places.reporting(url, "list"):
        raise ValueError(f"cannot open {url}")
    for text in (str(raised.value), repr(oarlock.Backups(url)), BackupStore(url).path_of("file")):
        assert "host" in text
        assert "hun" not in text


def test_the_handshake_of_a_worker_has_no_password_but_shows_a_changed_one(tmp_path):
    def greeting(password):
        place = {"name": "a", "data_dir": tmp_path, "initial_cluster": "a=http://127.0.0.1:1"}
        backups = oarlock.Backups(f"memory://me:{password}@host/x")
        return oarlock.Replica(**place, shared=True, backups=backups)._access._start.greeting

    assert b"hunter" not in msgspec.msgpack.encode(greeting("hunter"))
    with pytest.raises(oarlock.UsageError, match="another value of backups"):
        greeting("hunter").check(greeting("gatherer"))


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ((None,), "needs a location"),
        (("x", "1h"), "every must be"),
        (("x", 1, 0), "keep must be"),
        (("x", 1, 1, "false"), "restore must be"),
        ((Path("s3://bucket"),), "write a URL as a string"),
        (("s4://bucket",), "fsspec's driver"),
        (("data/backups",), "would be lost with data_dir"),
    ],
)
def test_a_wrong_setting_is_refused_before_the_start(arguments, cause):
    place = {"name": "a", "data_dir": "data", "initial_cluster": "a=http://127.0.0.1:1"}
    with pytest.raises(oarlock.UsageError, match=cause):
        oarlock.Replica(**place, backups=oarlock.Backups(*arguments))
