"""Loads a learner's file and calls its functions, so that every mistake is reported with its line.

This is no sandbox: the code is the learner's own, and runs with the learner's rights.
"""

from __future__ import annotations

import ast
import inspect
import io
import random
import sys
import traceback
import warnings
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from types import ModuleType
from typing import Any

from oarlock.lab.exercises import answers
from oarlock.lab.exercises.catalogue import EXERCISES
from oarlock.lab.exercises.verdict import FILE_NAME, shown

ITERATIONS_MAX = 100_000
"""The iterations of all loops in one call. Unlike a timeout, this gives the same verdict on every machine."""
OUTPUT_MAX = 2000
"""The characters that are kept of what one call prints."""
_COUNTER = "__count_iteration__"


class Mistake(Exception):
    """The learner's code does not compile, raises an exception, never ends, or returns an unusable value."""

    def __init__(self, text: str, line: int | None) -> None:
        super().__init__(text)
        self.line = line


class _Endless(BaseException):
    """Interrupts a loop. The learner's `except Exception` does not catch it."""


class _Output(io.TextIOBase):
    def __init__(self) -> None:
        self.text = ""

    def write(self, text: str) -> int:
        self.text += text[: OUTPUT_MAX - len(self.text)]
        return len(text)


class Learner:
    """The functions in a learner's file.

    Attributes:
        written: the names of the exercises whose functions are not empty.
        output: what the latest call printed.

    Raises:
        Mistake: the file cannot be loaded.
    """

    def __init__(self, source: str) -> None:
        try:
            with warnings.catch_warnings(action="ignore"):
                tree = ast.parse(source, FILE_NAME)
                _count_iterations(tree)
                self._code = compile(tree, FILE_NAME, "exec", dont_inherit=True)
        except SyntaxError as error:
            raise Mistake(f"{type(error).__name__}: {error.msg}.", error.lineno) from None
        except (ValueError, RecursionError, MemoryError) as error:
            raise Mistake(f"This is not Python source code: {error}.", None) from None
        self._definitions = {node.name: node for node in tree.body if isinstance(node, ast.FunctionDef)}
        self._empty = {name for name, node in self._definitions.items() if _is_empty(node)}
        self._iterations = 0
        self._namespace: dict[str, Any] = {}
        self.output = ""
        self.reload()
        defined = [name for name in EXERCISES if name in self._namespace]
        if not defined:
            raise Mistake("The file has none of the functions that `oarlock lab exercises` writes.", None)
        self.missing = [name for name in EXERCISES if name not in defined]
        self.written = [name for name in defined if self._namespace[name] is not getattr(answers, name)]

    def reload(self) -> None:
        """Run the file afresh, so that a simulation does not depend on earlier ones."""
        random.seed(0)
        module = sys.modules["my_raft"] = ModuleType("my_raft")  # dataclasses look their module up
        self._namespace = vars(module)
        self._namespace[_COUNTER] = self._count
        self._guarded(lambda: exec(self._code, self._namespace), None)
        for name in self._empty & EXERCISES.keys():
            # The learner's other functions may call this one, unless the name has been assigned again.
            if self.line_of(name) == self._definitions[name].lineno:
                self._namespace[name] = getattr(answers, name)

    def line_of(self, name: str) -> int | None:
        """Return the line on which a function is defined."""
        function = self._namespace.get(name)
        if inspect.isfunction(function) and function.__code__.co_filename == FILE_NAME:
            return function.__code__.co_firstlineno
        return self._definitions[name].lineno if name in self._definitions else None

    def call(self, name: str, arguments: tuple[Any, ...]) -> Any:
        """Call a function, and return its result.

        Raises:
            Mistake: the function failed, or its result has the wrong type.
        """
        result = self._guarded(lambda: self._namespace[name](*arguments), name)
        returns = EXERCISES[name].returns
        if not returns.accepts(result):
            hint = " Does every path end in a `return`?" if result is None else ""
            text = f"The result has to be {returns.description}, not {shown(result)}.{hint}"
            raise Mistake(text, self.line_of(name))
        return result

    def _guarded(self, action: Callable[[], Any], name: str | None) -> Any:
        output = _Output()
        self._iterations = 0
        try:
            with redirect_stdout(output), redirect_stderr(output):
                return action()
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            frames = traceback.walk_tb(error.__traceback__)
            lines = [line for frame, line in frames if frame.f_code.co_filename == FILE_NAME]
            line = lines[-1] if lines else self.line_of(name or "")
            raise Mistake(_described(error), line) from None
        finally:
            self.output = output.text

    def _count(self) -> bool:
        self._iterations += 1
        if self._iterations > ITERATIONS_MAX:
            raise _Endless
        return True


def _count_iterations(tree: ast.Module) -> None:
    """Make every loop call the counter. `sys.settrace` would miss `while True: pass` in Python 3.11."""

    def counter(place: ast.AST) -> ast.Call:
        return ast.copy_location(ast.Call(ast.Name(_COUNTER, ast.Load()), [], []), place)

    for node in ast.walk(tree):
        if isinstance(node, ast.While):
            node.body.insert(0, ast.copy_location(ast.Expr(counter(node.test)), node.test))
        elif isinstance(node, ast.For):
            node.body.insert(0, ast.copy_location(ast.Expr(counter(node.iter)), node.iter))
        elif isinstance(node, ast.comprehension):
            node.ifs.insert(0, counter(node.iter))
    ast.fix_missing_locations(tree)


def _described(error: BaseException) -> str:
    if isinstance(error, _Endless):
        return f"This looks like an endless loop: it was still running after {ITERATIONS_MAX:,} iterations."
    if isinstance(error, RecursionError):  # its own message depends on where the limit was reached
        return "RecursionError: the calls never end."
    return "".join(traceback.format_exception_only(error)).strip()[:OUTPUT_MAX]


def _is_empty(function: ast.FunctionDef) -> bool:
    """Whether a function has nothing but a docstring, `pass`, `...` or `raise NotImplementedError`."""
    return all(
        isinstance(statement, ast.Pass)
        or (isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant))
        or ast.unparse(statement).startswith("raise NotImplementedError")
        for statement in function.body
    )
