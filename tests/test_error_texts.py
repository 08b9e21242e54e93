"""No code recognizes one of our errors by its text, which may be reworded."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[1] / "src/oarlock"
READERS_OF_TEXTS = {
    "client/watch.py": ["etcd's reason for cancelling a watch"],
    "decoders.py": ["msgspec's"],
    "errors.py": ["shortens a quoted timeout, and decides nothing"],
    "lab/site.py": ["edits HTML"],
    "library/member/sql_requests.py": ["our own, in a logged failure", "the refusal of a leader of 0.11"],
    "machine/backends/entries.py": ["our own, in a logged failure, which has no code"],
    "machine/blocks.py": ["Python's, for an attribute that cannot be assigned"],
    "machine/encoding/encoders.py": ["that of a panic in Pydantic's core, which has no code"],
    "machine/encoding/type_tree.py": ["msgspec's"],
    "machine/values/gate.py": ["msgspec's"],
    "machine/encoding/reader.py": ["msgspec's"],
    "monitoring/sqlite_findings.py": ["a warning in a status, by the constant from which it was made"],
    "node/suspect_data.py": ["our own, as 0.1 has stored them"],
    "server/api/gateway/json_messages.py": ["that of `json`, which etcd words differently"],
    "sqlite/capture.py": ["SQLite's"],
    "sqlite/writer.py": ["those of `sqlite3` for a callback that had no stack left, which have no code"],
    "tls/error_messages.py": ["OpenSSL's"],
}
"""One reason for each line that may match a text, so that no exception covers a whole file."""
SEARCHES = {"startswith", "endswith", "find", "index", "partition", "rpartition", "replace", "removeprefix"}
PATTERN_SEARCHES = {"match", "fullmatch", "search", "findall", "sub"}
MESSAGE_FIELDS = {"reason", "what", "why", "message", "details"}
PHRASE = re.compile(r"[a-z]{2} [a-z]{2}")


def text_matches(source: str) -> Iterator[int]:
    """Yield the lines that search a message or compare it with a fixed text, or that search for a phrase."""
    nodes = list(ast.walk(ast.parse(source)))
    errors = {"error", "failure", *(each.name for each in nodes if isinstance(each, ast.ExceptHandler))}
    constants = {
        each.targets[0].id: each.value
        for each in nodes
        if isinstance(each, ast.Assign) and isinstance(each.targets[0], ast.Name) and each.col_offset == 0
    }

    def is_phrase(node: ast.expr) -> bool:
        match node:
            case ast.Constant(str(text)):
                return bool(PHRASE.search(text))
            case ast.Name(name) if name in constants:
                return is_phrase(constants[name])
            case ast.JoinedStr(parts) | ast.Tuple(parts):
                return any(map(is_phrase, parts))
        return False

    def is_searched(haystack: ast.expr, needle: ast.expr) -> bool:
        if isinstance(needle, ast.Constant) and needle.value in (".", "?"):
            return False  # Punctuation identifies no message.
        is_field = isinstance(haystack, ast.Attribute) and haystack.attr in MESSAGE_FIELDS
        return is_text(haystack) or is_field or is_phrase(needle)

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
            case ast.Compare(left, [ast.In() | ast.NotIn()], [right]) if is_searched(right, left):
                yield node.lineno
            case ast.Compare(left, _, [right]) if is_text(left) or is_text(right):
                if is_fixed(left) or is_fixed(right):  # Otherwise, it only avoids repeating a message.
                    yield node.lineno
            case ast.Call(ast.Attribute(owner, method), [needle, *_]) if method in SEARCHES:
                if is_searched(owner, needle):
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
        '_WAY_OUT = "give all members the same secret"\n_WAY_OUT in text',
        "rejection.reason.startswith(UNKNOWN)",
        '"would become" in description',
        'line.endswith(("is full", "is closed"))',
    ],
)
def test_a_match_on_the_text_is_detected(code: str) -> None:
    assert list(text_matches(code))


@pytest.mark.slow
def test_only_the_listed_lines_match_a_text() -> None:
    found = {
        path.relative_to(SOURCE).as_posix(): lines
        for path in SOURCE.rglob("*.py")
        if (lines := sorted(set(text_matches(path.read_text()))))
    }
    assert {
        name: lines for name, lines in found.items() if len(lines) != len(READERS_OF_TEXTS.get(name, ()))
    } == {}
    assert found.keys() == READERS_OF_TEXTS.keys()
