"""Draws strings that match a regular expression."""

import random
import re
import string
from importlib import import_module
from typing import Any

_ALPHABET = string.ascii_letters + string.digits + string.punctuation + " "
_CATEGORIES = {
    "CATEGORY_DIGIT": r"\d",
    "CATEGORY_NOT_DIGIT": r"\D",
    "CATEGORY_SPACE": r"\s",
    "CATEGORY_NOT_SPACE": r"\S",
    "CATEGORY_WORD": r"\w",
    "CATEGORY_NOT_WORD": r"\W",
}
_CHOICES = 2
"""A class of characters only gives its first few, so that the same strings occur again."""


def draw_match(pattern: str, rng: random.Random, repeats: int) -> str:
    """Draw a string that probably matches. Lookarounds and back references are ignored.

    Args:
        repeats: How often a repetition may occur beyond its minimum.
    """
    # The standard library has no public parser for its regular expressions.
    return _sequence(import_module("re._parser").parse(pattern), rng, repeats)


def _sequence(nodes: Any, rng: random.Random, repeats: int) -> str:
    return "".join(_node(str(kind), argument, rng, repeats) for kind, argument in nodes)


def _node(kind: str, argument: Any, rng: random.Random, repeats: int) -> str:
    match kind:
        case "LITERAL":
            return chr(argument)
        case "ANY":
            return rng.choice(_ALPHABET[:_CHOICES])
        case "NOT_LITERAL":
            return rng.choice(_ALPHABET.replace(chr(argument), "")[:_CHOICES])
        case "IN":
            return rng.choice(_members(argument)[:_CHOICES] or [""])
        case "BRANCH":
            return _sequence(rng.choice(argument[1]), rng, repeats)
        case "SUBPATTERN":
            return _sequence(argument[-1], rng, repeats)
        case "MAX_REPEAT" | "MIN_REPEAT" | "POSSESSIVE_REPEAT":
            least, most, inner = argument
            count = rng.randint(least, min(most, least + repeats))
            return "".join(_sequence(inner, rng, repeats) for _ in range(count))
    return ""


def _members(items: Any) -> list[str]:
    """Return some of the characters in a class such as `[a-z_]`."""
    listed: list[str] = []
    for kind, argument in items:
        match str(kind):
            case "LITERAL":
                listed.append(chr(argument))
            case "RANGE":
                first, last = argument
                listed += map(chr, range(first, min(last, first + 127) + 1))
            case "CATEGORY":
                listed += re.findall(_CATEGORIES[str(argument)], _ALPHABET)
    return [each for each in _ALPHABET if each not in listed] if str(items[0][0]) == "NEGATE" else listed
