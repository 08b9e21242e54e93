"""Clients of the clusters that `tests/systems/wine.py` runs, with their files in the working directory."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import oarlock.client
import oarlock.sync
from oarlock.tls import Certificates, client_context

ENDPOINTS = os.environ["OARLOCK_ENDPOINTS"].split(",")
TLS = ("--cacert=ca.pem", "--cert=client.pem", "--key=client.key")
TOLERANT_OARLOCK = sys.executable, "-P", str(Path(__file__).parents[2] / "tolerant_oarlock.py")


def kill_the_leader(cluster):
    print(f"\nkill the leader of the {cluster}", flush=True)
    assert input() == "done"


def etcd(kind):
    Path("notepad.pem").write_text(Path("ca.pem").read_text(), "utf-8-sig")
    files = Certificates(cert_file="client.pem", key_file="client.key", trusted_ca_file="notepad.pem")
    return kind(ENDPOINTS, ssl=client_context(files, ["h2"]), timeout=60)


def command(*arguments, stdin=b""):
    done = subprocess.run([*TOLERANT_OARLOCK, *arguments], input=stdin, capture_output=True)
    assert done.returncode == 0, (arguments, (done.stdout + done.stderr).decode(errors="replace"))
    return done.stdout


def test_the_commands_for_servers():
    value = bytes(range(256)) + b"\r\n"
    command("put", "größe", *TLS, stdin=value)
    assert command("get", "größe", "--stream", *TLS) == "größe\n".encode() + value + b"\n"
    assert b"SUCCESS" in command("txn", *TLS, stdin=b"\r\nput a b\r\n\r\n\r\n")
    assert command("lock", *TLS, "door", "--", sys.executable, "-c", "print(6 * 7)").strip() == b"42"
    for words in (
        "del a",
        "lease grant 60",
        "member list -w table",
        "endpoint status",
        "user list",
        "doctor",
    ):
        command(*words.split(), *TLS)
    command("snapshot", "save", "saved.db", *TLS)
    Path("piped.db").write_bytes(command("snapshot", "save", "-", *TLS))


def test_the_commands_for_ready_members():
    for words in ("status", "list", "locks", "call limit 100000000", "backup backup"):
        command("replica", *words.split(), "--config=cluster/admin.toml")


def test_the_asynchronous_clients():
    async def main():
        async with etcd(oarlock.client.Client) as client, client.election("chief").campaign("me"):
            assert (await client.get("chief/", prefix=True)).kvs[0].value == b"me"
        async with oarlock.connect("cluster/client.toml", request_timeout=60) as cluster, cluster.lock("a"):
            assert await cluster.counter("calls").add("async") == 1

    asyncio.run(main())


def test_the_etcd_client_survives_the_leader():
    with etcd(oarlock.sync.Client) as client, client.lock("door", ttl=60) as lock, client.watch("k") as watch:
        client.put("k", "before")
        kill_the_leader("servers")
        assert client.get("k").kvs[0].value == b"before"
        client.put("k", "after")
        assert [watch.poll(60).kv.value for _ in range(2)] == [b"before", b"after"]
        lock.check()


def test_the_recipes_survive_the_leader():
    with oarlock.sync.connect("cluster/client.toml", request_timeout=60) as cluster:
        hits, mail, sent = cluster.counter("hits"), cluster.queue("mail", str), []
        with cluster.lock("door", ttl=60) as lock, cluster.semaphore("seats", 2, ttl=60):
            watch = iter(hits.watch("ann"))
            assert next(watch) == 0
            mail.put("before")
            kill_the_leader("library")
            mail.put("after")
            assert hits.add("ann") == next(watch) == 1
            mail.take(timeout=0).run(lambda job: sent.append(job.item))
            lock.check()
    assert sent == ["before", "after"]
