"""Mutates the right answers to the exercises, and prints each mutant that the check lets pass.

    python -m tests.lab.exercises.mutants [FUNCTION ...] > mutants.md

Read the output after a change to the check: every mutant in it has to be safe, and must not be slow. A run
takes a few minutes.
"""

import ast
import difflib
import inspect
import sys
from collections.abc import Iterator
from copy import copy, deepcopy

from oarlock.lab.exercises import answers
from oarlock.lab.exercises.catalogue import EXERCISES
from oarlock.lab.exercises.check import check, check_small_inputs
from oarlock.lab.exercises.learner import Learner
from oarlock.lab.exercises.small_calls import SMALL_CALLS
from tests.lab.exercises.solutions import RIGHT, file_with

_COMPARISONS = (ast.Eq, ast.NotEq, ast.Lt, ast.LtE, ast.Gt, ast.GtE)
_OPERATORS = {
    ast.Add: (ast.Sub,),
    ast.Sub: (ast.Add,),
    ast.Mult: (ast.Add,),
    ast.Div: (ast.FloorDiv, ast.Mult),
    ast.FloorDiv: (ast.Mult,),
    ast.BitAnd: (ast.BitOr,),
    ast.And: (ast.Or,),
    ast.Or: (ast.And,),
    ast.Is: (ast.IsNot,),
    ast.IsNot: (ast.Is,),
    ast.In: (ast.NotIn,),
    **{one: tuple(other for other in _COMPARISONS if other is not one) for one in _COMPARISONS},
}
_OPPOSITES = {"min": "max", "max": "min", "all": "any", "any": "all", "sorted": "list"}
_WORDS = (("process", "adopt", "reject"), ("AppendEntries", "RequestVote"))


def replacements(node: ast.AST, parameters: dict[str, str]) -> Iterator[ast.AST]:
    """Yield what a learner might have written instead of a node. `parameters` maps names to their types."""
    yield from (operator() for operator in _OPERATORS.get(type(node), ()))
    match node:
        case ast.Constant(bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(int(value)):
            yield from (ast.Constant(value + 1), ast.Constant(value - 1))
        case ast.Constant(str(value)):
            yield from (ast.Constant(w) for words in _WORDS if value in words for w in words if w != value)
        case ast.Name(name, ast.Load()) if name in _OPPOSITES:
            yield ast.Name(_OPPOSITES[name], ast.Load())
        case ast.Name(name, ast.Load()) if name in parameters:
            alike = (other for other, kind in parameters.items() if kind == parameters[name])
            yield from (ast.Name(other, ast.Load()) for other in alike if other != name)
            if parameters[name] == "int":
                yield from (ast.BinOp(node, sign, ast.Constant(1)) for sign in (ast.Add(), ast.Sub()))
        case ast.BoolOp(_, parts) | ast.Call(ast.Name("min" | "max"), parts):
            yield from parts
        case ast.BinOp(left, _, right) | ast.IfExp(_, left, right):
            yield from (left, right)
        case ast.UnaryOp(_, operand):
            yield operand
        case ast.Compare():
            yield from (ast.Constant(True), ast.Constant(False))
        case ast.If() | ast.Delete() | ast.Expr():
            yield ast.Pass()


def mutants(function: ast.FunctionDef) -> Iterator[str]:
    """Yield the source of the function with one node of its body replaced."""
    parameters = {each.arg: ast.unparse(each.annotation) for each in function.args.args}
    for parent, field, position, node in _places(function):
        for replacement in replacements(node, parameters):
            copies: dict[int, object] = {}
            mutant = deepcopy(function, copies)
            if position is None:
                setattr(copies[id(parent)], field, replacement)
            else:
                getattr(copies[id(parent)], field)[position] = replacement
            yield ast.unparse(mutant)


def _places(function: ast.FunctionDef) -> Iterator[tuple[ast.AST, str, int | None, ast.AST]]:
    """Yield each node of the body, after its parent, the parent's field and its position in that field."""
    for position, statement in enumerate(function.body):
        yield function, "body", position, statement
        for parent in ast.walk(statement):
            for field, value in ast.iter_fields(parent):
                children = enumerate(value) if isinstance(value, list) else [(None, value)]
                yield from ((parent, field, at, node) for at, node in children if isinstance(node, ast.AST))


def right_answers(name: str) -> Iterator[ast.FunctionDef]:
    """Yield our answer, and the first of those that are written as a learner would."""
    for source in (inspect.getsource(answers), file_with(**{name: RIGHT[name][0]})):
        (function,) = (node for node in ast.parse(source).body if getattr(node, "name", "") == name)
        if ast.get_docstring(function):
            del function.body[0]
        yield function


def first_difference(name: str, one: Learner, other: Learner) -> str:
    """Describe the first small input for which two files differ, or return an empty string."""
    for arguments in SMALL_CALLS[name]():
        before, after = (each.call(name, tuple(map(copy, arguments))) for each in (one, other))
        if before != after:
            named = inspect.signature(getattr(answers, name)).bind(*arguments).arguments
            text = ", ".join(f"{key}={value!r}" for key, value in named.items())
            return f"For `{text}`, it returns `{after!r}` instead of `{before!r}`."
    return ""


def _file(name: str, function: str) -> str:
    return "".join(f"def {other}(): ...\n" for other in EXERCISES if other != name) + function


def print_survivors(name: str) -> None:
    print(f"## {name}\n")
    for function in right_answers(name):
        original = ast.unparse(function)
        print(f"```python\n{original}\n```\n")
        sources, passed = dict.fromkeys(mutants(function)), 0
        for source in sources:
            learner = Learner(_file(name, source))
            if name not in learner.written or check_small_inputs(learner, name):
                continue
            # A mutant that gives the same results is listed without its runs, which take most of the time.
            difference = first_difference(name, Learner(_file(name, original)), learner)
            if difference and check(_file(name, source), name, shrink=False).status != "passed":
                continue
            passed += 1
            lines = difflib.ndiff(original.splitlines(), source.splitlines())
            diff = "\n".join(line for line in lines if line[0] in "+-")
            print(f"```diff\n{diff}\n```\n{difference or 'It has the same results for all small inputs.'}\n")
        print(f"**{passed} of {len(sources)} mutants of this answer pass.**\n", flush=True)


if __name__ == "__main__":
    print("# Mutants that pass the exercises\n")
    for exercise in sys.argv[1:] or EXERCISES:
        print_survivors(exercise)
