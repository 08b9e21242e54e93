"""A stored log of feature level 5, and its snapshots, give the rows that their writer had.

The file stands for users' data, and never changes. It was written by running this module.
"""

import lzma
from pathlib import Path

import msgspec

import oarlock
from oarlock.machine import Command
from oarlock.machine.versions import encode_switch
from oarlock.sqlite import recording
from tests.sqlite.members import Follower, Leader, Script

STORED = Path(__file__).with_name("level-5.msgpack.xz")


class Diary(Script, version=2):
    schema = """
        create table days (
            id integer primary key, at default current_timestamp, token default (random()), text unique
        );
        insert into days (text) values (randomblob(5));
    """

    @oarlock.upgrade(to=2)
    def add_search(self) -> None:
        self.db.execute("create virtual table search using fts5(text)")
        self.db.execute("insert into search select text from days where id > 1")


class Stored(msgspec.Struct):
    log: list[Command]
    snapshots: dict[int, bytes]
    rows: str


def record() -> Stored:
    recording.FRAGMENT_BYTES, leader = 200, Leader(Diary())
    insert = "insert or fail into days (text) values {} returning id, token".format
    leader.run(insert("(datetime('now', 'localtime')), (strftime('%f'))"))
    leader.run(insert("('twice'), ('twice')"), "savepoint a", insert("(1)"), "rollback to a", catches=True)
    leader.submit(Script.run_each, [[insert("(2)"), insert("(2)")], [insert("(last_insert_rowid())")]])
    leader.apply(leader.encode(Script.run, ["nonsense"]), encode_switch(2))
    follower = Follower(Diary())
    snapshots = {each.index: follower.follow(leader, 1).snapshot() for each in leader.log}
    return Stored(leader.log, snapshots, repr(leader.rows()["days"]))


def test_the_log_replays_from_the_start_and_from_each_snapshot() -> None:
    stored = msgspec.msgpack.decode(lzma.decompress(STORED.read_bytes()), type=Stored)
    loaded = [Follower(Diary()).load(snapshot, index) for index, snapshot in stored.snapshots.items()]
    for each in (Follower(Diary()), *loaded):
        assert repr(each.follow(stored).rows()["days"]) == stored.rows
        assert each.machine.select("select text from search('twice')") == [["twice"]]


if __name__ == "__main__":
    STORED.write_bytes(lzma.compress(msgspec.msgpack.encode(record())))
