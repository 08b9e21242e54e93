"""Fail if a function has a cyclomatic complexity above the limit, as radon counts it.

`make lint` runs this script. Unlike ruff's limit, radon's counts conditions and comprehensions, too:

    .venv/bin/python scripts/check_complexity.py src/oarlock/machine src/oarlock/library src/oarlock/ready
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

from radon.complexity import cc_visit_ast

LIMIT = 20


def too_complex(path: Path) -> Iterator[str]:
    """Describe each function in a file that exceeds the limit."""
    # radon's own report omits nested functions and the methods of nested classes.
    for node in ast.walk(ast.parse(path.read_bytes(), path)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            [function] = cc_visit_ast(node)
            if function.complexity > LIMIT:
                yield f"{path}:{node.lineno}: {node.name} has a complexity of {function.complexity}"


def main(directories: list[str]) -> str | None:
    """Return what is wrong, or None."""
    problems: list[str] = []
    for directory in directories:
        paths = sorted(Path(directory).rglob("*.py"))
        if not paths:
            return f"{directory} has no Python files"
        problems += [problem for path in paths for problem in too_complex(path)]
    return "\n".join([*problems, f"the limit is {LIMIT}: split these functions"]) if problems else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
