"""A docstring begins with a summary line (PEP 257), and that of a large package is a complete map."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

SOURCE = Path(__file__).resolve().parents[1] / "src" / "oarlock"
FILES = sorted(path for path in SOURCE.rglob("*.py") if not path.stem.endswith("_pb2"))
PACKAGES = sorted({path.relative_to(SOURCE).parts[0] for path in FILES})


def docstrings(package: str) -> Iterator[tuple[str, str]]:
    """Yield the location and text of each module's, class's and function's docstring."""
    for path in FILES:
        if path.relative_to(SOURCE).parts[0] != package:
            continue
        for node in ast.walk(ast.parse(path.read_text())):
            documented = isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
            if documented and (text := ast.get_docstring(node)):
                yield f"{path.relative_to(SOURCE)}:{node.body[0].lineno}", text


@pytest.mark.sampled(19)
@pytest.mark.slow
@pytest.mark.parametrize("package", PACKAGES)
def test_the_first_line_of_a_docstring_stands_alone(package: str) -> None:
    wrapped = [where for where, text in docstrings(package) if "\n" in text.partition("\n\n")[0]]
    assert not wrapped, "the summary has to fit on one line, with a blank line after it"


@pytest.mark.parametrize("package", ["library", "runtime", "sqlite"])
def test_the_docstring_of_a_large_package_names_each_module(package: str) -> None:
    directory = SOURCE / package
    modules = {path.stem for path in directory.glob("*.py")} - {"__init__"}
    modules |= {path.parent.name for path in directory.glob("*/__init__.py")}
    text = ast.get_docstring(ast.parse((directory / "__init__.py").read_text()))
    assert sorted(module for module in modules if f"`{module}`" not in text) == []
