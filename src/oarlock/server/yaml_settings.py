"""Reads settings from YAML verbatim, without type conversion.

A YAML loader infers types: `0123` would become the number 83, and `no` would become false. In Oarlock, each
flag determines the type of its value, so this module reads only the YAML syntax tree and constructs no
objects.
"""

import re
import unicodedata
from functools import cache

import yaml
from yaml import MappingNode, Node, ScalarNode, SequenceNode

_TAG = "tag:yaml.org,2002:"
_QUOTED_OR_TAB = re.compile(r"""("(?:[^"\\\n]|\\.)*"|'[^'\n]*')|\t""")
_ODD = re.compile(r"[\xa0\xad\u2000-\u200b\u202f\u2060\u3000\ufeff]|(?<![^\s=,\[(])[‘“„]")
"""Invisible spaces and typographic quotes. YAML makes them part of a value, such as the data directory."""


class NotYaml(ValueError):
    """A document is not a YAML mapping, as opposed to a mapping with a wrong setting."""


def read_yaml(content: str) -> dict[str, Node]:
    """Return the settings of a document. Raises `ValueError`, or `RecursionError`."""
    if content.lstrip().startswith("{"):
        # JSON allows tabs between its tokens, and so does YAML, but PyYAML does not.
        content = _QUOTED_OR_TAB.sub(lambda found: found[1] or " ", content)
    try:
        root = yaml.compose(content, yaml.SafeLoader)
    except yaml.YAMLError as error:
        raise NotYaml(f"not YAML: {' '.join(str(error).split())}") from None
    if root is None or _is_null(root):
        return {}
    if not isinstance(root, MappingNode):
        raise NotYaml("expected a YAML mapping, such as name: a")
    return entries(root)


def _is_null(node: Node) -> bool:
    """Whether a node is empty, `~` or `null`."""
    return node.tag == f"{_TAG}null" and re.fullmatch("|~|null|Null|NULL", str(node.value)) is not None


def entries(node: Node) -> dict[str, Node]:
    """Return the entries of a YAML mapping, including those that the merge key `<<` adds.

    Raises `ValueError`.
    """

    @cache  # aliases can repeat a mapping exponentially often
    def of(node: Node) -> dict[str, Node]:
        if not isinstance(node, MappingNode):
            raise ValueError(f"line {_line(node)}: expected settings, such as cert-file: a.pem")
        merged: dict[str, Node] = {}
        own: dict[str, Node] = {}
        for key, value in node.value:
            if key.tag == f"{_TAG}merge":
                for other in value.value if isinstance(value, SequenceNode) else [value]:
                    merged = of(other) | merged
            elif (first := own.setdefault(name := _scalar(key), value)).value != value.value:
                raise ValueError(f"line {_line(key)}: {name!r} is already set in line {_line(first)}")
        return merged | own

    return {} if _is_null(node) else of(node)


def text_of(node: Node) -> str:
    """Return a scalar verbatim, or a sequence of scalars joined by commas. Raises `ValueError`."""
    if isinstance(node, SequenceNode):
        _check_tag(node, f"{_TAG}seq")
        return ",".join(map(_scalar, node.value))
    return "" if _is_null(node) else _scalar(node)


def _scalar(node: Node) -> str:
    """Return a scalar verbatim. Raises `ValueError`."""
    if not isinstance(node, ScalarNode):
        raise ValueError("expected a string, a number or a list of strings")
    # JSON writes a character such as an emoji as two escapes, which PyYAML does not join.
    text: str = node.value.encode("utf-16", "surrogatepass").decode("utf-16")
    _check_tag(node, f"{_TAG}str", yaml.resolver.Resolver().resolve(ScalarNode, text, (True, False)))
    if not node.style and (found := _ODD.search(text)):
        odd = f"a {unicodedata.name(found[0]).lower()} (U+{ord(found[0]):04X})"
        raise ValueError(f"line {_line(node)} has {odd}: replace it, or put the text in double quotes")
    return text


def guessed(node: Node) -> str:
    """Return a boolean or an integer as etcd would interpret it, and any other scalar verbatim."""
    text = text_of(node)
    if node.tag not in (f"{_TAG}bool", f"{_TAG}int"):
        return text
    return str(yaml.safe_load(text)).lower()


def _check_tag(node: Node, *usual: str) -> None:
    if node.tag not in usual:
        raise ValueError(f"line {_line(node)}: remove the tag {node.tag.replace(_TAG, '!!')!r}")


def _line(node: Node) -> int:
    line: int = node.start_mark.line + 1
    return line
