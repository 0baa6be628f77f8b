"""Generate the blocking overloads of the functions that take a client or transaction of either kind.

An overload whose first argument is an asyncio class is written by hand. Its blocking twin is generated above it.
"""

import ast
import textwrap
from collections.abc import Iterator
from pathlib import Path

from gen_twins import TO_BLOCKING, translated, type_parameters

HEADER = "# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.\n"
BLOCKING = ("Transaction", "TransactionClient", "Snapshot", "BlockingReader", "Readable", "Writable")


def files(package: Path) -> Iterator[tuple[Path, str]]:
    """Yield each module of the tables that has such overloads, with its new text."""
    for path in sorted((package / "model").rglob("*.py")):
        text = path.read_text(encoding="utf-8")
        if "@overload" in text and any(map(is_asyncio, overloads(text))):
            yield path, HEADER + with_overloads(text.removeprefix(HEADER))


def with_overloads(text: str) -> str:
    lines = text.splitlines(keepends=True)
    # Changes go from the end to the start, so that the remaining line numbers stay valid.
    for node in sorted(overloads(text), key=lambda node: node.lineno, reverse=True):
        start = node.decorator_list[0].lineno - 1
        if first_type(node).partition(" | ")[0] in BLOCKING:
            del lines[start : node.end_lineno]
        elif is_asyncio(node):
            lines.insert(start, textwrap.indent(blocking_overload(node), " " * node.col_offset))
    return "".join(lines)


def overloads(text: str) -> list[ast.FunctionDef]:
    functions = (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.FunctionDef))
    return [function for function in functions if "overload" in map(ast.unparse, function.decorator_list)]


def is_asyncio(function: ast.FunctionDef) -> bool:
    return first_type(function).startswith("Async")


def first_type(function: ast.FunctionDef) -> str:
    """Return the first annotation of a parameter. `self` has none."""
    given = [*function.args.posonlyargs, *function.args.args]
    return next((ast.unparse(one.annotation) for one in given if one.annotation), "")


def blocking_overload(original: ast.FunctionDef) -> str:
    parameters, returns = translated(original.args, TO_BLOCKING), translated(original.returns, TO_BLOCKING)
    others = "".join(f"@{name}\n" for name in map(ast.unparse, original.decorator_list) if name != "overload")
    name = original.name + type_parameters(original)
    return f"@overload  # generated\n{others}def {name}({parameters}) -> {returns}: ...\n"
