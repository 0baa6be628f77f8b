"""What a function in a file says, without its layout, comments, docstrings and annotations.

Stores keep digests of the result, so it must be the same with every version of Python, which `ast.dump` is not.
"""

import ast
import types
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

_IGNORED: Final = ("annotation", "returns", "type_comment", "type_params", "kind", "ctx", "simple")
_DEFINITIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def function_syntax(function: types.FunctionType, source: bytes) -> list[Any]:
    """Return as JSON the syntax of a function, and of the file's definitions and assignments that it leads to."""
    tree = ast.parse(source)
    nodes, used = _definition(function.__code__, tree), set[str]()
    # The list grows while it is read.
    for node in nodes:
        for name in sorted(set(_global_names(node)) - used):
            used.add(name)
            nodes += [one for one in tree.body if name in _bound_by(one) and one not in nodes]
    enclosed = [cell.cell_contents for cell in function.__closure__ or ()]
    return [*map(_plain, nodes), *(ascii(one) for one in enclosed if type(one) in (bool, int, float, str, bytes))]


class CallSyntax(NamedTuple):
    """A call by its name as written. `literals` has None for each argument that is computed."""

    name: str
    literals: dict[int | str, str | None]
    """The `str` of the arguments by their positions and keywords, or by `**`."""


def calls_in(source: bytes) -> list[CallSyntax]:
    """Return all calls in a file."""
    found = []
    for call in (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call)):
        given: dict[int | str, ast.expr] = dict(enumerate(call.args))
        given.update((one.arg or "**", one.value) for one in call.keywords)
        literals = {key: str(one.value) if isinstance(one, ast.Constant) else None for key, one in given.items()}
        found.append(CallSyntax(ast.unparse(call.func), literals))
    return found


def _definition(code: types.CodeType, tree: ast.Module) -> list[ast.AST]:
    if code.co_name != "<lambda>":
        named = [node for node in ast.walk(tree) if isinstance(node, _DEFINITIONS) and node.name == code.co_name]
        return [node for node in named if [*node.decorator_list, node][0].lineno == code.co_firstlineno]
    # A line may have several lambdas. The right one is the last that begins before all of the code.
    starts = [(line, column or 0) for line, _, column, end in code.co_positions() if line and end]
    lambdas = [node for node in ast.walk(tree) if isinstance(node, ast.Lambda) and node.lineno == code.co_firstlineno]
    if not starts:
        # A body that is a constant may have no position.
        lambdas = [node for node in lambdas if getattr(node.body, "value", ...) == code.co_consts[-1]] or lambdas
    lambdas.sort(key=lambda node: node.col_offset)
    return [*[node for node in lambdas if all((node.lineno, node.col_offset) <= start for start in starts)][-1:]]


def _children(node: ast.AST) -> Iterator[ast.AST]:
    yield node
    for name, value in ast.iter_fields(node):
        for child in value if isinstance(value, list) else [value]:
            if name not in _IGNORED and isinstance(child, ast.AST):
                yield from _children(child)


def _global_names(node: ast.AST) -> list[str]:
    within = list(_children(node))
    names = [one for one in within if isinstance(one, ast.Name)]
    local = {one.id for one in names if isinstance(one.ctx, ast.Store)}
    local |= {one.arg for one in within if isinstance(one, ast.arg)}
    return [one.id for one in names if one.id not in local]


def _bound_by(statement: ast.stmt) -> list[str]:
    if isinstance(statement, _DEFINITIONS):
        return [statement.name]
    if isinstance(statement, ast.Assign):
        targets = statement.targets
    elif isinstance(statement, (ast.AnnAssign, ast.AugAssign)):
        targets = [statement.target]
    else:
        return []
    return [node.id for target in targets for node in ast.walk(target) if isinstance(node, ast.Name)]


def _plain(node: Any) -> Any:
    if isinstance(node, list):
        return [_plain(one) for one in node if not (isinstance(one, ast.Expr) and isinstance(one.value, ast.Constant))]
    if isinstance(node, ast.Constant):
        return ascii(node.value)
    if isinstance(node, ast.JoinedStr):
        # Some versions of Python leave empty texts in an f-string.
        return {"": "JoinedStr", "values": [one for one in map(_plain, node.values) if one != "''"]}
    if isinstance(node, ast.AnnAssign) and node.value is not None:
        return _plain(ast.Assign([node.target], node.value))
    if not isinstance(node, ast.AST):
        return node
    # Later versions of Python add fields, which are empty for older syntax.
    fields = {name: _plain(value) for name, value in ast.iter_fields(node) if name not in _IGNORED}
    return {"": type(node).__name__} | {name: value for name, value in fields.items() if value}
