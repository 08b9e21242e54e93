"""Generate the site's API reference from the docstrings of the modules in docs/reference/public-api.md."""

import ast
import inspect
import re
from collections.abc import Iterator
from copy import copy
from importlib import import_module
from pathlib import Path
from typing import Any

import griffe

ROOT = Path(__file__).resolve().parent.parent
INDEX = ROOT / "docs/reference/public-api.md"


def public_modules() -> list[str]:
    """Return the modules in the first column of the table of public modules."""
    cells = re.findall(r"^\|([^|]*)\|", INDEX.read_text(), re.MULTILINE)
    return re.findall(r"`(oarlock[\w.]*)`", " ".join(cells))


def entries_by_task() -> Iterator[str]:
    """Yield the sections of the first page: one for each row of the table of tasks."""
    rows = INDEX.read_text().partition("| task | names |")[2].partition("\n\n")[0]
    tasks = {task: re.findall(r"`(\w+)`", names) for task, names in re.findall(r"\| (.*) \| (.*) \|", rows)}
    for task, names in tasks.items():
        yield f"## {task}\n"
        yield from (f"::: oarlock.{name}\n    options: {{heading_level: 3}}\n" for name in names)


def pages() -> dict[str, str]:
    """Return the Markdown of each public module's page, by module name."""
    package = griffe.load("oarlock", search_paths=[ROOT / "src"])
    result = {}
    for name in public_modules():
        module = package.modules_collection[name]
        exported = getattr(import_module(name), "__all__", None) or [
            member.name for member in module.members.values() if not member.is_alias and member.is_public
        ]
        overview = f"::: {name}\n    options: {{members: false, heading_level: 1}}\n"
        if name == "oarlock":
            entries = list(entries_by_task())
        else:
            entries = [f"::: {name}.{member}\n" for member in sorted(exported, key=str.lower)]
        result[name] = "\n".join([f"---\ntitle: {name}\n---\n", overview, *entries])
    return result


class AsUsed(griffe.Extension):
    """Makes griffe's static model of the package match what a program sees at run time."""

    def on_package(self, *, pkg: griffe.Module, **_: Any) -> None:
        objects = list(descendants(pkg))
        for each in objects:
            each.labels -= {"class-attribute", "instance-attribute", "module-attribute"}  # noise in headings
            if each.docstring:
                each.docstring.value = markdown_of(each.docstring.value.partition("PYTEST_DONT_REWRITE")[0])
        for each in objects:
            if each.is_class and each.path.startswith("oarlock.sync."):
                add_derived_methods(each)
        for name in public_modules():
            add_lazy_exports(pkg.modules_collection[name])


def descendants(parent: griffe.Object) -> Iterator[griffe.Object]:
    yield parent
    for member in parent.members.values():
        if not member.is_alias:
            yield from descendants(member)


def markdown_of(docstring: str) -> str:
    """Turn the literal blocks of reStructuredText, which follow `::`, into fenced code blocks."""

    def fenced(match: re.Match[str]) -> str:
        indent, text, code = match[1], match[2], inspect.cleandoc(f"\n{match[3]}")
        lines = [
            *([f"{text}:", ""] if text else []),
            f"```{language_of(code)}",
            *code.splitlines(),
            "```",
            "",
            "",
        ]
        return "\n".join(f"{indent}{line}" if line else "" for line in lines)

    return re.sub(r"^( *)(.*)::\n\n((?:\1 +.*(?:\n|\Z)|\n)+)", fenced, docstring, flags=re.MULTILINE)


def language_of(code: str) -> str:
    try:
        ast.parse(code.replace("…", "..."))
    except SyntaxError:
        return "text"
    return "python"


def add_lazy_exports(module: griffe.Module) -> None:
    """Add the exported names that only the module's `__getattr__` provides."""
    real = import_module(module.path)
    for name in set(getattr(real, "__all__", ())) - module.members.keys():
        value = getattr(real, name)
        module.set_member(name, griffe.Alias(name, f"{value.__module__}.{value.__qualname__}"))


def add_derived_methods(cls: griffe.Class) -> None:
    """Show `put = waits(AsyncClient.put)` as a method with the original's signature and docstring."""
    real = getattr(import_module(cls.module.path), cls.name, None)
    for name, attribute in list(cls.members.items()):
        original = getattr(getattr(real, name, None), "__wrapped__", None)
        if not attribute.is_attribute or original is None:
            continue
        source = cls.modules_collection[f"{original.__module__}.{original.__qualname__}"]
        method = copy(source)
        method.name, method.labels, method.aliases = name, source.labels - {"async"}, {}
        method.lineno, method.endlineno = attribute.lineno, attribute.endlineno
        if source.docstring:
            method.docstring = copy(source.docstring)
            method.docstring.value = re.sub(r"\b(await |async (?=with|for))", "", source.docstring.value)
        cls.set_member(name, method)
