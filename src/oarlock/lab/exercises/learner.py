"""Loads a learner's file and calls its functions, so that every mistake is reported with its line.

This is no sandbox: the code is the learner's own, and runs with the learner's rights.
"""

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
from typing import Any, NoReturn

from oarlock.lab.exercises import answers
from oarlock.lab.exercises.catalogue import EXERCISES
from oarlock.lab.exercises.verdict import FILE_NAME, shown

STEPS_MAX = 100_000
"""The limit for one call, where a step is an iteration of a loop or a call of a function in the file. Unlike
a timeout, this gives the same verdict on every machine."""
STEPS_PER_TICK = 2000
OUTPUT_MAX = 2000
"""The characters that are kept of what one call prints."""
_COUNTER = "__count_step__"
_OURS = "__our_function__"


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

    Args:
        tick: called every `STEPS_PER_TICK` steps, so that a watchdog stops only code that takes no steps.

    Attributes:
        written: the names of the exercises whose functions are not empty.
        output: what the latest call printed.

    Raises:
        Mistake: the file cannot be loaded.
    """

    def __init__(self, source: str, tick: Callable[[], None] = lambda: None) -> None:
        try:
            with warnings.catch_warnings(action="ignore"):
                tree = ast.parse(source, FILE_NAME)
                self._lines = {n.name: n.lineno for n in tree.body if isinstance(n, ast.FunctionDef)}
                _replace_empty_functions(tree)
                _count_steps(tree)
                self._code = compile(tree, FILE_NAME, "exec", dont_inherit=True)
        except SyntaxError as error:
            raise Mistake(f"{type(error).__name__}: {error.msg}.", error.lineno) from None
        except (ValueError, RecursionError, MemoryError) as error:
            raise Mistake(f"This is not Python source code: {error}.", None) from None
        self._tick = tick
        self._steps = 0
        self._steps_in_all_calls = 0
        self._depths: dict[int, int] = {}
        """The depth of the stack at each loop, by line, that ran in the second half of `STEPS_MAX`."""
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
        self._namespace |= {_COUNTER: self._count, _OURS: self._ours, "input": _no_input}
        self._guarded(lambda: exec(self._code, self._namespace), None)

    def line_of(self, name: str) -> int | None:
        """Return the line on which a function is defined."""
        function = self._namespace.get(name)
        if inspect.isfunction(function) and function.__code__.co_filename == FILE_NAME:
            return function.__code__.co_firstlineno
        return self._lines.get(name)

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
        self._steps, self._depths = 0, {}
        try:
            with redirect_stdout(output), redirect_stderr(output):
                return action()
        except KeyboardInterrupt:
            raise
        except _Endless:
            # The limit is often reached in a harmless inner loop, so blame the outermost that still runs.
            _, endless = min((depth, line) for line, depth in self._depths.items())
            text = f"it was still running after {STEPS_MAX:,} steps."
            raise Mistake(f"This looks like an endless loop: {text}", endless) from None
        except BaseException as error:
            frames = traceback.walk_tb(error.__traceback__)
            lines = [line for frame, line in frames if frame.f_code.co_filename == FILE_NAME]
            line = lines[-1] if lines else self.line_of(name or "")
            raise Mistake(_described(error), line) from None
        finally:
            self.output = output.text

    def _ours(self, name: str) -> object:
        """Return what takes the place of an empty function."""
        ours = getattr(answers, name)
        if self._namespace.get(name, ours) is not ours:
            raise Mistake(f"`{name}` is defined twice, and this empty function hides yours. Delete it.", None)
        return ours

    def _count(self, line: int) -> bool:
        self._steps += 1
        self._steps_in_all_calls += 1
        if self._steps_in_all_calls % STEPS_PER_TICK == 0:
            self._tick()
        if self._steps > STEPS_MAX // 2 and line not in self._depths:
            self._depths[line] = len(list(traceback.walk_stack(None)))
        if self._steps > STEPS_MAX:
            raise _Endless
        return True


def _no_input(prompt: object = "") -> NoReturn:
    """Take the place of `input`, which in a browser only fails with "I/O error"."""
    raise Mistake("Nobody can answer `input()` during a check. Use the function's arguments.", None)


def _replace_empty_functions(tree: ast.Module) -> None:
    """Assign our function instead of each empty one, so that the rest of the file can call it."""
    for position, node in enumerate(tree.body):
        if isinstance(node, ast.FunctionDef) and node.name in EXERCISES and _is_empty(node):
            (assignment,) = ast.parse(f"{node.name} = {_OURS}({node.name!r})").body
            tree.body[position] = ast.increment_lineno(assignment, node.lineno - 1)


def _count_steps(tree: ast.Module) -> None:
    """Make every loop and function call the counter."""

    def counter(place: ast.expr | ast.stmt) -> ast.Call:
        call = ast.Call(ast.Name(_COUNTER, ast.Load()), [ast.Constant(place.lineno)], [])
        return ast.copy_location(call, place)

    for node in ast.walk(tree):
        if isinstance(node, ast.While):
            node.body.insert(0, ast.copy_location(ast.Expr(counter(node.test)), node.test))
        elif isinstance(node, ast.For):
            node.body.insert(0, ast.copy_location(ast.Expr(counter(node.iter)), node.iter))
        elif isinstance(node, ast.comprehension):
            node.ifs.insert(0, counter(node.iter))
        elif isinstance(node, ast.FunctionDef):
            position = 0 if ast.get_docstring(node) is None else 1
            last = node.body[-1]
            node.body.insert(position, ast.copy_location(ast.Expr(counter(last)), last))
        elif isinstance(node, ast.Lambda):
            node.body = ast.copy_location(ast.BoolOp(ast.And(), [counter(node), node.body]), node)
    ast.fix_missing_locations(tree)


def _described(error: BaseException) -> str:
    if isinstance(error, Mistake):
        return str(error)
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
