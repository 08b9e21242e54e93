"""A class means the same with `type` aliases as without them."""

from collections.abc import Callable
from random import Random
from typing import Any

import pydantic
import pytest

from oarlock import OarlockError, UsageError
from oarlock.library.builds.identity import identify_build
from oarlock.library.versions.code_identity import survey_code
from oarlock.machine import CaptureFailed
from oarlock.machine.built_in.tenure import AUTOMATIC
from oarlock.machine.values.calls import encode_call, spec_of
from tests.machine.snapshots.test_snapshot import apply, copied
from tests.machine.values.alias_programs import adapter_of, program, shop_source
from tests.machine.values.random_aliases import PRELUDE, Writer
from tests.settings import scaled, seed_or


def outcome(action: Callable[[], Any]) -> Any:
    try:
        return action()
    except (OarlockError, CaptureFailed) as error:
        return f"refused with {type(error).__name__}"


def observe(source: str, values: list[str]) -> dict[str, Any]:
    """Return all that a program's class does with some values, and all by which others know it."""
    with program(source) as module:
        if isinstance(adapter := outcome(lambda: adapter_of(module)), str):
            return {"start": adapter}
        spec = spec_of(module.Shop.put, adapter.machine)
        seen: dict[str, Any] = {"schema": adapter.schema, "shapes": (spec.shape, spec.result_shape)}
        seen["build"] = identify_build(AUTOMATIC, adapter, survey_code(adapter))

        def put(value: Any) -> Any:
            [result] = apply(adapter, encode_call(module.Shop.put, (value,), {}))
            return repr(spec.results.decode(spec.results.encode(result)))

        def restore() -> str:
            copied(adapter, other := adapter_of(module))
            return repr(other.machine.items)

        for text in values:
            try:
                value = eval(text, vars(module))
            except pydantic.ValidationError:
                seen[text] = "rejected by Pydantic"
            else:
                seen[text] = outcome(lambda value=value: put(value))
        return seen | {"state": repr(adapter.machine.items), "restored": outcome(restore)}


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*Pydantic will not protect items")
@pytest.mark.parametrize("seed", range(seed_or(0), seed_or(0) + scaled(4, nightly=40)))
def test_random_annotations_have_the_same_values_schemas_builds_and_refusals_with_aliases(seed: int) -> None:
    rng, stored = Random(seed), 0
    for _ in range(25):
        writer = Writer(rng)
        hint = writer.annotation(rng.randint(1, 3))
        values = [hint.value(), hint.value(), "{'0042': '2.50'}", "[1, 'a']", "None"]
        # The state has a `deque` behind an alias as its type, and any other as a detail of a list.
        in_tuples = "deque" in hint.plain
        plain = shop_source("\n".join(writer.plain), hint.plain, in_tuples=in_tuples)
        aliased = shop_source("\n".join(writer.aliased), hint.aliased, in_tuples=in_tuples)
        expected, found = observe(plain, values), observe(aliased, values)
        for key in expected | found:
            assert found.get(key) == expected.get(key), f"{key} differs: {aliased.removeprefix(PRELUDE)}"
        stored += expected.get("restored", "").startswith("[") and expected["restored"] != "[]"
    assert stored > 10


def stored_and_restored(declarations: str, hint: str, value: str) -> tuple[str, str]:
    seen = observe(shop_source(PRELUDE + declarations, hint), [value])
    return seen["state"], seen["restored"]


TABLE = "type Table[V, K = str] = dict[K, V]\n"
PRICES = "{'0042': Decimal('2.50')}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("declarations", "hint", "value"),
    [
        ("", "Table[Decimal, str]", PRICES),
        ("", "Table[Decimal]", PRICES),
        ("@dataclass\nclass Row:\n    prices: Table[Decimal, str]", "Row", f"Row(prices={PRICES})"),
        ("class Row(msgspec.Struct):\n    prices: 'Table[Decimal, str]'", "Row", f"Row(prices={PRICES})"),
        ("@dataclass\nclass Row[T]:\n    prices: Table[T, str]", "Row[Decimal]", f"Row(prices={PRICES})"),
        ("@dataclass\nclass Row[T: Table[Decimal, str]]:\n    prices: T", "Row", f"Row(prices={PRICES})"),
        (
            "class Base[T](TypedDict):\n    prices: T\nclass Row(Base[Table[Decimal, str]]): ...",
            "Row",
            f"{{'prices': {PRICES}}}",
        ),
        (
            "type Rows = list[Row]\n@dataclass\nclass Row:\n    prices: Table[Decimal, str]\n    more: Rows",
            "Row",
            f"Row(prices={{}}, more=[Row(prices={PRICES}, more=[])])",
        ),
        (
            "type Chain[V, K] = tuple[dict[K, V], Pair[Chain[V, K], int] | None]",
            "Chain[Decimal, str]",
            f"({{}}, Pair(left=({PRICES}, None), right=1))",
        ),
        (
            "type Json = int | list[Json]\nclass Note(pydantic.BaseModel):\n    text: Json\n"
            "@dataclass\nclass Row:\n    prices: Table[Decimal, str]\n    note: Note",
            "Row",
            f"Row(prices={PRICES}, note=Note(text=[1, [2]]))",
        ),
    ],
    ids=["plain", "default", "field", "quoted", "generic", "bound", "base", "cycle", "recursive", "beside"],
)
def test_the_arguments_of_an_alias_keep_their_places(declarations: str, hint: str, value: str) -> None:
    assert stored_and_restored(TABLE + declarations, hint, value) == (f"[{value}]",) * 2


@pytest.mark.parametrize(
    ("declarations", "message"),
    [
        ("type Item = int | list[Item]", "a type alias refers to itself"),
        ("type Item = list[Missing]", "import their types outside `if TYPE_CHECKING`"),
        ("type Both[A, B] = tuple[A, B]\ntype Item = Both[int]", "Both needs a type argument for B"),
    ],
)
def test_an_alias_without_an_expansion_is_refused_at_the_start(declarations: str, message: str) -> None:
    with program(shop_source(declarations, "Item")) as module, pytest.raises(UsageError, match=message):
        adapter_of(module)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("declarations", "old", "new"),
    [
        ("type Item = Zone | None", "return 5", "return 7"),
        ("Item = NewType('Item', Zone)", "return 5", "return 7"),
        (
            "type Some[T] = list[T] | Zone\n@dataclass\nclass Item:\n    one: Some[int]",
            "return 5",
            "return 7",
        ),
        (
            "type Deep = Zone | list[Deep]\nclass Item(pydantic.BaseModel):\n    one: Deep",
            "return 5",
            "return 7",
        ),
        (
            "type Checked[T] = Annotated[T, pydantic.AfterValidator(doubled)]\n"
            "class Item(pydantic.BaseModel):\n    one: Checked[int]",
            "return value",
            "return 2 * value",
        ),
        (
            "type Large[T] = Annotated[T, Positive]\n"
            "class Item(pydantic.BaseModel):\n    all: list[Large[int]]",
            "gt=0",
            "gt=9",
        ),
    ],
    ids=["enum", "new-type", "field", "recursive", "validator", "constraint"],
)
def test_an_edit_behind_an_alias_makes_another_build(declarations: str, old: str, new: str) -> None:
    source = shop_source(PRELUDE + declarations, "Item").replace("return item", "return item.fee")
    before, again, after = (observe(each, [])["build"] for each in (source, source, source.replace(old, new)))
    assert before == again != after
