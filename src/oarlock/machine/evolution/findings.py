"""`load_stored`: loads a stored value, and returns all findings about it.

Whole snapshots, their slices and the values of named structures all take this way. Each caller decides what
follows from a finding.
"""

from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from itertools import filterfalse
from typing import Any, NamedTuple

import msgspec
from msgspec import Raw

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.codec import Codec, with_text_dates
from oarlock.machine.encoding.details import Details, with_details
from oarlock.machine.encoding.encoded import decode_plain
from oarlock.machine.encoding.losses import ABSENT, DESTRUCTIVE, Cause, Loss, Versions
from oarlock.machine.encoding.places import Place, place_of
from oarlock.machine.encoding.pydantic_models import Incomplete, fields_of
from oarlock.machine.encoding.reader import losses_in
from oarlock.machine.encoding.round_trip import may_lose_zones
from oarlock.machine.encoding.warnings import warn_once
from oarlock.machine.evolution.misfits import misread_numbers
from oarlock.machine.evolution.nodes import Types, Untranslatable, is_listed
from oarlock.machine.evolution.placement import placed

_encode = msgspec.msgpack.Encoder(
    enc_hook=lambda each: [*each] if type(each) is deque else fields_of(each)
).encode
_CHANGES = (*DESTRUCTIVE, Cause.REORDERED, Cause.SHORTENED, Cause.WITHHELD)


class Stored(NamedTuple):
    """An encoded value, after its `Translation`."""

    encoded: bytes | Raw
    details: Details | None
    written: Types
    """The writer's types, as far as they are known."""
    is_trusted: bool = True
    """See `with_details`."""


class Findings(NamedTuple):
    """A loaded value, and how it differs from the stored one."""

    value: Any
    """It does not have its details yet."""
    unknown: list[Loss]
    """The fields that the classes lack."""
    changed: list[Loss]
    """The values that the classes do not load as they are."""
    kept: Loss | None = None
    """One of the values that only remain because validators were overruled."""
    is_exact: bool = False
    """Whether the value encodes to the stored bytes."""

    def details_from(self, stored: Stored) -> Details | None:
        """Return the details as `with_details` needs them. Raises `Untranslatable`."""
        return placed(stored.details, self.value, stored.encoded, is_exact=self.is_exact)

    def warn(self, owner: object) -> None:
        """Log that validators were overruled, unless the owner has warned before."""
        if self.kept is not None:
            warn_once(
                owner,
                f"{self.kept.place} keeps its stored value, although its class would now change it",
            )

    @property
    def destroyed(self) -> list[Loss]:
        """The changes, without those of an order, which may be due to a validator like `list(set(tags))`."""
        return [each for each in self.changed if each.cause is not Cause.REORDERED]


def load_stored(
    codec: Codec,
    stored: Stored,
    *,
    keeps: bool,
    decode: Callable[[bytes | Raw], Any] | None = None,
    is_harmless: Callable[[Loss], bool] = lambda loss: False,
) -> Findings:
    """Decode a value, and search it for all that was stored. Raises what decoding raises.

    Args:
        keeps: Whether to overrule the validators that would change a stored value.
        decode: Takes the place of `Codec.load`.
        is_harmless: Recognizes the changes that the caller knows to lose nothing.
    """
    first = _attempt(codec, stored, decode or codec.load, is_harmless)
    if first.changed and keeps and codec.has_code:
        with suppress(Incomplete, *DECODE_ERRORS):
            second = _attempt(codec, stored, codec.keep, is_harmless)
            return second._replace(kept=None if second.changed else first.changed[0])
    if not keeps and any(each.cause is Cause.CHANGED for each in first.changed):
        # The caller accepts such a change, but it may hide a worse one, as when the keys "1" and "01" merge.
        again = _encoding_of(codec, first.value, bytes(stored.encoded))
        hidden = misread_numbers(codec.tree, decode_plain(stored.encoded), again)
        return first._replace(changed=[*filterfalse(is_harmless, hidden), *first.changed])
    return first


def unretired(losses: list[Loss], retired: Collection[str]) -> list[Loss]:
    """Return the losses in the fields that the application has not given up."""
    return [each for each in losses if not is_listed(retired, each.place.label, each.place.key)]


def refusal_of(loss: Loss) -> Untranslatable:
    """Return the error for a stored value that cannot be kept."""
    where = f" of {loss.place}" if str(loss.place) else ""
    cause = loss.problem or "its type, a validator or `__post_init__` does not keep it"
    remedy = "Convert the stored values with the previous class, before you make this edit"
    if loss.cause is Cause.WITHHELD:
        remedy = "To keep it out of logs, use its previous type with `Field(repr=False)`"
    return Untranslatable(f"this code would change the stored value{where}: {cause}. {remedy}")


def _attempt(
    codec: Codec, stored: Stored, decode: Callable[[bytes | Raw], Any], is_harmless: Callable[[Loss], bool]
) -> Findings:
    found = _examine(codec, stored, decode(stored.encoded))
    may_need_details = found.changed or any(each.place.converter.has_run for each in found.unknown)
    if may_need_details and stored.details is not None:
        # Details restore what the writer's own validators have changed. They spoil the value that gets them.
        with suppress(Untranslatable):
            whole = with_details(
                decode(stored.encoded), found.details_from(stored), trusted=stored.is_trusted
            )
            detailed = _examine(codec, stored, whole)
            if len(detailed.changed) <= len(found.changed):
                found = found._replace(unknown=detailed.unknown, changed=detailed.changed)
    return found._replace(changed=[each for each in found.changed if not is_harmless(each)])


def _examine(codec: Codec, stored: Stored, value: Any) -> Findings:
    encoded = bytes(stored.encoded)  # A `memoryview` would be compared one byte at a time.
    if (again := _encoding_of(codec, value, encoded)) == encoded:
        return Findings(value, [], [], is_exact=not codec.is_extended)
    losses = _losses(codec, stored.encoded, again, value)
    changed = [each for each in losses if each.cause in _CHANGES]
    if trimmed := [each for each in losses if each.cause is Cause.TRIMMED]:
        numeric = {
            place for place in {each.place for each in trimmed} if _had_decimals(place, stored.written)
        }
        changed += [each for each in trimmed if each.place not in numeric]
    if again and any(each.place.converter.has_run for each in changed):
        # A serializer that encrypts writes another text each time, so only the application can read it.
        varying = {
            str(each.place) for each in _losses(codec, again, _encoding_of(codec, value, encoded), value)
        }
        changed = [each for each in changed if str(each.place) not in varying]
    return Findings(value, [each for each in losses if each.cause is Cause.UNKNOWN], changed)


def _losses(codec: Codec, encoded: bytes | Raw, again: bytes, value: Any) -> list[Loss]:
    plain = decode_plain(again) if again else ABSENT
    return losses_in(Versions(place_of(codec.tree), decode_plain(encoded), plain, value))


def _encoding_of(codec: Codec, value: Any, stored: bytes) -> bytes:
    """Encode a value in the form that most resembles the stored one, or return b"" if it has no encoding."""
    try:
        again = _encode(form := codec.tagged(value))
    except MemoryError:
        raise
    except Exception:  # A serializer can raise anything. The search then compares the objects themselves.
        return b""
    if again != stored and may_lose_zones(again):
        with suppress(TypeError):  # Records are keys.
            if (text := with_text_dates(form)) == stored or not may_lose_zones(stored):
                return text
    return again


def _had_decimals(place: Place, written: Types) -> bool:
    """Whether the writer's type for a field has a `Decimal`, whose text stands for nothing but its number."""
    key = "" if place.record is None else place.record.record.stored_keys.get(place.key, place.key)
    left = [each.inner[each.names.index(key)] for each in written if each.inner and key in each.names]
    seen = set(left)
    while left:
        if (node := written[left.pop()]).kind == "decimal":
            return True
        left += [each for each in node.inner if not node.names and each not in seen]
        seen.update(left)
    return False
