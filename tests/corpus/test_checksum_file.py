"""A file of checksums that 0.7 has written keeps its dates and its epoch, which going back relies on."""

from oarlock.library.consistency.checksum_files import read_checksums

FILE = bytes.fromhex(
    "01070000000000000000000000a67a768808030000000000000008000000000000000000006319e8c72b0601000000000000"
    "00080000000000008074d2da4175e8b761060300000000000000080000000000008074d2da41bf26c1ed0703000000000000"
    "00080000000000008074d2da4120fc4273020300000000000000080000000001020304050607e1ed4834"
)


def test_a_stored_file_has_its_results_its_dates_and_its_epoch(tmp_path):
    (tmp_path / "0000000000000001.sums").write_bytes(FILE)
    found = read_checksums(tmp_path, owner=7)
    assert found.ranges() == [range(3, 5)]
    assert found.timely_offsets == {3: 1_800_000_000}
    assert found.epochs == {99: 3}
