"""A snapshot opens although another Python, or another Pydantic, has spelled its values differently."""

from contextlib import closing
from datetime import timedelta
from decimal import Decimal
from ipaddress import IPv6Address, IPv6Interface, IPv6Network
from typing import Annotated, Any, NamedTuple

import pydantic
import pytest

import oarlock
from oarlock.machine.snapshots import reader
from tests.machine.snapshots.test_caches import call, member

ADDRESS = IPv6Address("::ffff:10.0.0.1")
OTHER = "::ffff:a00:1"
"""The text that Python 3.11.2 has stored for that address."""


class Route(NamedTuple):
    via: IPv6Address


def inventory(annotation, **validators):
    host = pydantic.create_model("Host", value=(annotation, ...), name=(str, "a"), __validators__=validators)

    class Inventory(oarlock.StateMachine):
        hosts: dict[str, host]

        def __init__(self):
            self.hosts = {}

        @oarlock.command
        def add(self, value: Any) -> None:
            self.hosts["first"] = host(value=value)

    return member(Inventory())


def loaded(stored, annotation, **validators):
    """Write a field's plain data into a snapshot as it is, and read it with an annotation."""
    old, new = inventory(Any), inventory(annotation, **validators)
    call(old, "add", stored)
    with closing(old.capture()) as capture:
        new.install(new.prepare(list(capture.chunks())), 1)
    return new.machine.hosts["first"]


@pytest.mark.slow
@pytest.mark.parametrize("streamed", [False, True])
@pytest.mark.parametrize(
    ("stored", "annotation", "value"),
    [
        (OTHER, IPv6Address, ADDRESS),
        (OTHER, pydantic.IPvAnyAddress | None, ADDRESS),
        (f"{OTHER}/128", IPv6Network, IPv6Network(ADDRESS)),
        (f"{OTHER}/128", IPv6Interface, IPv6Interface(ADDRESS)),
        ({OTHER: [OTHER]}, dict[IPv6Address, set[IPv6Address]], {ADDRESS: {ADDRESS}}),
        ([OTHER], Route, Route(ADDRESS)),
        (OTHER, pydantic.RootModel[IPv6Address], pydantic.RootModel[IPv6Address](ADDRESS)),
        ("PT3600S", timedelta, timedelta(hours=1)),
        ("http://example.org", pydantic.HttpUrl, pydantic.HttpUrl("http://example.org/")),
    ],
)
def test_another_text_for_the_same_value_loads(stored, annotation, value, streamed, monkeypatch, caplog):
    if streamed:
        monkeypatch.setattr(reader, "WHOLE_BYTES_MAX", 0)
        monkeypatch.delattr(reader.StateReader, "_decode_whole")
    assert loaded(stored, annotation).value == value
    assert not caplog.records


@pytest.mark.parametrize("change", [lambda name: name.upper(), lambda name: int(name)])
def test_it_loads_beside_a_field_that_a_validator_changes_or_rejects(change):
    host = loaded(OTHER, IPv6Address, check=pydantic.field_validator("name")(change))
    assert (host.value, host.name) == (ADDRESS, "a")


def test_a_validator_still_cannot_change_the_value():
    replaced = Annotated[IPv6Address, pydantic.AfterValidator(lambda _: IPv6Address("::1"))]
    assert loaded(OTHER, replaced).value == ADDRESS
    assert loaded([OTHER], list[replaced]).value == [ADDRESS]


def test_a_string_keeps_its_spelling():
    normalized = Annotated[str, pydantic.AfterValidator(lambda text: str(IPv6Address(text)))]
    assert loaded(OTHER, normalized).value == OTHER


def test_a_string_is_not_read_as_the_type_beside_it():
    stripped = Annotated[str, pydantic.AfterValidator(lambda text: text.lstrip("0"))]
    assert loaded(["007", "1.5"], tuple[stripped, Decimal]).value == ("007", Decimal("1.5"))
    assert loaded(["007", OTHER], tuple[str, IPv6Address]).value == ("007", ADDRESS)
