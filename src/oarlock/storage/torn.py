"""Decides whether an interrupted write explains an invalid record at the end of the log.

A record is always written over durable zeros, and only zeros are written over a record. So an interrupted
write leaves zeros, in these places:

- After a power cut or a failed sync, in any of the record's sectors, each as a whole.
- After a kill or on a full disk, from some byte to the end of the record.
- After a kill during the removal of a torn record, from its beginning to some byte.

A payload may contain such zeros, too. Its header counts them, so only additional ones show a torn write.
Summaries, and the records of releases up to 0.4, have counts of 0. Any such zeros then show a torn write.
"""

from oarlock.storage.record import HEADER_BYTES, SECTOR_BYTES, count_zeros, decode_header, decode_payload


def is_torn(data: bytes, offset: int, end: int, salt: int) -> bool:
    """Return whether an interrupted write can have left the invalid record at `offset`.

    Args:
        data: the whole segment.
        end: the offset after which the segment has only zeros.
    """
    begin = offset + HEADER_BYTES
    if end <= begin:
        return True  # there is no payload, and thus nothing to lose
    header = decode_header(data, offset, salt)
    if isinstance(header, str):
        # A header may span two sectors. The second one also has the payload's beginning, which is not zero.
        second = offset - offset % SECTOR_BYTES + SECTOR_BYTES
        lacks_second = second < begin and not any(data[second : second + SECTOR_BYTES])
        return data[offset] == 0 or lacks_second
    found = count_zeros(data[begin : begin + header.length], begin)
    return found.sectors > header.zeros.sectors or found.trailing > header.zeros.trailing


def completed(data: bytes, offset: int, end: int, salt: int) -> bytes | None:
    """Return the segment with the record at `offset` completed, if that lacks only its very last bit.

    If a payload's last nonzero byte has only one bit, a flip of that bit looks like an interrupted write.
    Keeping the record is right in both cases. The checksum has to confirm one of only eight candidates.

    Args:
        data: the whole segment.
        end: the offset after which the segment has only zeros.
    """
    header = decode_header(data, offset, salt)
    if isinstance(header, str):
        return None
    position = offset + HEADER_BYTES + header.length - header.zeros.trailing - 1
    if not end <= position < len(data):
        return None
    before, after = data[offset:position], data[position + 1 : offset + header.record_bytes]
    for bit in range(8):
        byte = bytes([1 << bit])
        if not isinstance(decode_payload(before + byte + after, 0, header), str):
            return data[:position] + byte + data[position + 1 :]
    return None
