"""No code recognizes one of our errors by its text, which may be reworded."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[1] / "src/oarlock"
READERS_OF_TEXTS = {
    "machine/error_texts.py": "our own, from older releases and cached outcomes",
    "machine/values/gate.py": "msgspec's",
    "machine/values/reader.py": "msgspec's",
    "tls/error_messages.py": "OpenSSL's",
}
SEARCHES = {"startswith", "endswith", "find", "index", "partition", "rpartition", "replace", "removeprefix"}
PATTERN_SEARCHES = {"match", "fullmatch", "search", "findall", "sub"}


def text_matches(source: str) -> Iterator[int]:
    """Yield the lines that search the text of an exception, or compare it with a fixed text."""
    nodes = list(ast.walk(ast.parse(source)))
    errors = {"error", "failure", *(each.name for each in nodes if isinstance(each, ast.ExceptHandler))}

    def is_text(node: ast.expr) -> bool:
        match node:
            case ast.Call(ast.Name("str" | "repr"), [inner]) | ast.FormattedValue(inner):
                name = ast.unparse(inner).removesuffix(".__cause__")
                return name.rpartition(".")[2] in errors
            case ast.Attribute(ast.Name(name), "args"):
                return name in errors
            case ast.JoinedStr(parts):
                return any(map(is_text, parts))
            case ast.Subscript(inner) | ast.Call(ast.Attribute(inner, "lower" | "casefold" | "strip")):
                return is_text(inner)
        return False

    def is_fixed(node: ast.expr) -> bool:
        return isinstance(node, ast.Constant | ast.JoinedStr | ast.Tuple) or ast.unparse(node).isupper()

    for node in nodes:
        match node:
            case ast.Compare(_, [ast.In() | ast.NotIn()], [right]) if is_text(right):
                yield node.lineno
            case ast.Compare(left, _, [right]) if is_text(left) or is_text(right):
                if is_fixed(left) or is_fixed(right):  # Otherwise, it only avoids repeating a message.
                    yield node.lineno
            case ast.Call(ast.Attribute(owner, method)) if method in SEARCHES and is_text(owner):
                yield node.lineno
            case ast.Call(ast.Attribute(_, method), arguments) if method in PATTERN_SEARCHES:
                if any(map(is_text, arguments)):
                    yield node.lineno


@pytest.mark.parametrize(
    "code",
    [
        '"Full" in str(error)',
        'str(error) != "unsupported"',
        "str(self.error).endswith(TOO_SLOW)",
        "str(error) in _KNOWN",
        'error.args[0].startswith("Full: ")',
        '"full" in f"{error.__cause__}".lower()',
        're.search("Full", str(error))',
        'try: pass\nexcept OSError as other: "Full" in repr(other)',
    ],
)
def test_a_match_on_the_text_is_detected(code: str) -> None:
    assert list(text_matches(code))


@pytest.mark.slow
def test_only_one_module_recognizes_our_errors_by_their_text() -> None:
    found = {
        path.relative_to(SOURCE).as_posix(): lines
        for path in SOURCE.rglob("*.py")
        if "error" in (source := path.read_text()) or "except" in source
        if (lines := list(text_matches(source)))
    }
    assert {name: lines for name, lines in found.items() if name not in READERS_OF_TEXTS} == {}
    assert found.keys() == READERS_OF_TEXTS.keys()
