"""Look into a function of the program: its source, and the names that it uses. It is never called."""

from __future__ import annotations

import ast
import builtins
import contextlib
import dis
import functools
import itertools
import linecache
import types
from collections.abc import Iterator, Mapping
from typing import Any, Final

from pytikv._support.properties import cached_property
from pytikv.introspection.sources import is_from_file, kept_source

UNKNOWN: Final = object()
"""The value of a reference that is known only when the function runs."""

_IGNORED: Final = ("annotation", "returns", "decorator_list", "type_comment", "type_params", "kind", "ctx")
"""The parts of a syntax tree that do not change what a function returns."""

_CHANGING: Final = ("add", "append", "clear", "discard", "extend", "insert", "pop", "remove", "setdefault", "update")
"""The methods that change a list, a set or a dict."""

_CLOCKS: Final = {
    ("time", "time"),
    ("date", "today"),
    ("datetime", "today"),
    ("datetime", "now"),
    ("datetime", "utcnow"),
}

_EFFECTS: Final = ("STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR", "STORE_SUBSCR", "IMPORT_NAME")

_Function = ast.FunctionDef | ast.Lambda


def codes_of(code: types.CodeType) -> Iterator[types.CodeType]:
    """Yield the code of a function, and that of the functions and comprehensions within it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from codes_of(constant)


def references(function: types.FunctionType) -> list[tuple[str, Any]]:
    """Return the outer names that a function reads with their values, such as `("Status.NEW", Status.NEW)`.

    An attribute of anything but a module or a class is listed as `(".name", UNKNOWN)`.
    """
    outer = {**vars(builtins), **function.__globals__}
    cells = _cells(function)
    found: list[tuple[str, Any]] = []
    for code in codes_of(function.__code__):
        may_continue = False
        for step in dis.get_instructions(code):
            name = step.argval
            if step.opname == "LOAD_GLOBAL":
                found.append((name, outer.get(name, UNKNOWN)))
            elif step.opname == "LOAD_DEREF" and name in cells:
                found.append((name, cells[name]))
            elif step.opname not in ("LOAD_ATTR", "LOAD_METHOD"):
                may_continue = may_continue and step.opname == "EXTENDED_ARG"
                continue
            elif may_continue:
                path, holder = found.pop()
                found.append((f"{path}.{name}", getattr(holder, name, UNKNOWN)))
            else:
                found.append((f".{name}", UNKNOWN))
            may_continue = isinstance(found[-1][1], (type, types.ModuleType))
    return found


def reads_clock(function: object) -> bool:
    """Tell whether a function itself asks for the time."""
    code = getattr(function, "__code__", None)
    if code is None:
        return False
    names = [one.argval for one in dis.get_instructions(code) if one.opcode in (*dis.hasname, *dis.hasfree)]
    return not _CLOCKS.isdisjoint(itertools.pairwise(names))


def has_effects(function: types.FunctionType) -> bool:
    """Tell whether a function imports, or assigns to an outer variable, an attribute or an item."""
    codes = codes_of(function.__code__)
    return any(step.opname in _EFFECTS for code in codes for step in dis.get_instructions(code))


def needs_arguments(function: types.FunctionType) -> bool:
    """Tell whether a function has a positional parameter without a default."""
    return function.__code__.co_argcount > len(function.__defaults__ or ())


def is_enclosed(function: types.FunctionType, name: str) -> bool:
    """Tell whether a name that a function reads is a variable of an enclosing function."""
    return name in function.__code__.co_freevars


def _cells(function: types.FunctionType) -> dict[str, Any]:
    cells = dict.fromkeys(function.__code__.co_freevars, UNKNOWN)
    for name, cell in zip(list(cells), function.__closure__ or (), strict=True):
        # A cell is empty until the enclosing function assigns the name.
        with contextlib.suppress(ValueError):
            cells[name] = cell.cell_contents
    return cells


def syntax_of(function: types.FunctionType) -> _Function | None:
    """Return the syntax tree of a function, or None if there is no source of the code that it runs."""
    code, module = function.__code__, _module_of(function)
    # The file may have been replaced before its source was kept.
    if _is_in_own_file(function) and is_from_file(function.__globals__) and code not in module.codes:
        return None
    nodes = [node for node in module.functions.get(code.co_firstlineno, ()) if _is_source_of(node, code)]
    # If lambdas are nested, the last one that contains the code is the innermost.
    return nodes[-1] if nodes else None


def source_text(function: types.FunctionType) -> str | None:
    """Return the syntax tree of a function as a text that is the same in each Python. None: it has no source."""
    node = syntax_of(function)
    return None if node is None else function_text(node)


def function_text(node: _Function) -> str:
    """Like `source_text`, for the syntax tree of a function."""
    return _tree_text([node.args, node.body], _variables(node))


def definition_text(statement: ast.stmt) -> tuple[str, set[str]]:
    """Like `source_text`, for a `def` or an assignment. Also returns the outer names that it reads."""
    variables = _variables(statement) if isinstance(statement, ast.FunctionDef) else {}
    return _tree_text(statement, variables), set(_names_in(statement)) - variables.keys()


def _names_in(node: Any) -> Iterator[str]:
    if isinstance(node, ast.Name):
        yield node.id
    elif isinstance(node, list):
        for one in node:
            yield from _names_in(one)
    elif isinstance(node, ast.AST):
        yield from _names_in([one for name, one in ast.iter_fields(node) if name not in _IGNORED])


def assignment_text(function: types.FunctionType, name: str) -> str | None:
    """Like `source_text`, for the value that the function's module assigns to a name."""
    module = _module_of(function)
    if name not in module.assigned or name in function.__code__.co_freevars:
        return None
    # A constant may be computed from other constants.
    names = [name]
    for known in names:
        used = [node.id for value in module.assigned[known] for node in ast.walk(value) if isinstance(node, ast.Name)]
        names += [one for one in dict.fromkeys(used) if one in module.assigned and one not in names]
    return _tree_text([module.assigned[one] for one in names], {})


def changed_names(function: types.FunctionType) -> set[str]:
    """Return the variables and attributes that the functions of a function's module change, such as a cache."""
    return _module_of(function).changed


def _changed_by(node: ast.AST) -> list[str]:
    match node:
        case ast.Global(names) | ast.Nonlocal(names):
            return names
        case ast.AugAssign(target=ast.Attribute() as target) | ast.Subscript(value=target, ctx=ast.Store()):
            return [getattr(target, "id", "") or getattr(target, "attr", "")]
        case ast.Attribute(value=target, attr=method) if method in _CHANGING:
            return [getattr(target, "id", "") or getattr(target, "attr", "")]
        case _:
            return []


class _Module:
    """The functions of a source file by their first line, and the values of its global names."""

    def __init__(self, tree: ast.Module) -> None:
        self.tree = tree
        self.functions: dict[int, list[_Function]] = {}
        self.assigned: dict[str, list[ast.expr]] = {}
        for node in ast.walk(tree):
            if isinstance(node, _Function):
                first = min(one.lineno for one in (node, *getattr(node, "decorator_list", ())))
                self.functions.setdefault(first, []).append(node)
        for statement in tree.body:
            if isinstance(statement, (ast.Assign, ast.AnnAssign)) and statement.value is not None:
                targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
                for name in (target.id for target in targets if isinstance(target, ast.Name)):
                    self.assigned.setdefault(name, []).append(statement.value)

    @cached_property
    def codes(self) -> set[types.CodeType]:
        try:
            return set(codes_of(compile(self.tree, "<source>", "exec", dont_inherit=True)))
        except (SyntaxError, ValueError, RecursionError):
            return set()

    @cached_property
    def changed(self) -> set[str]:
        nodes = (node for found in self.functions.values() for function in found for node in ast.walk(function))
        return {name for node in nodes for name in _changed_by(node)}


def _module_of(function: types.FunctionType) -> _Module:
    """Return the source file of a function. It is empty if there is none that can be parsed."""
    path = function.__code__.co_filename
    # Python 3.13 keeps the text of `python -c` under this name, which all generated functions have too.
    if path == "<string>":
        return parsed("")
    if _is_in_own_file(function) and (kept := kept_source(function.__globals__)) is not None:
        return parsed(kept)
    linecache.checkcache(path)
    # Python 3.15 warns if it is asked for the loader of a module that has none.
    namespace = function.__globals__ if function.__globals__.get("__loader__") else None
    return parsed("".join(linecache.getlines(path, namespace)))


def _is_in_own_file(function: types.FunctionType) -> bool:
    """Tell whether a function is from the file of its module, unlike one that `exec` has made there."""
    return function.__code__.co_filename == function.__globals__.get("__file__")


@functools.lru_cache(maxsize=32)
def parsed(source: str) -> _Module:
    """Parse a module. It is empty if that fails."""
    try:
        return _Module(ast.parse(source))
    except (SyntaxError, ValueError, RecursionError):
        return _Module(ast.Module([], []))


def _is_source_of(node: _Function, code: types.CodeType) -> bool:
    if isinstance(node, ast.FunctionDef):
        return node.name == code.co_name
    if code.co_name != "<lambda>":
        return False
    # A line may have several lambdas. Instructions that the compiler adds have no width.
    start = (node.body.lineno, node.body.col_offset)
    end = (node.body.end_lineno or 0, node.body.end_col_offset or 0)
    places = [(line or 0, left or 0) for line, _, left, right in code.co_positions() if right]
    return not places or any(start <= place < end for place in places)


def _variables(function: _Function) -> dict[str, str]:
    """Number the arguments and local variables of a function."""
    names = []
    for node in ast.walk(function):
        if isinstance(node, ast.arg):
            names.append((node.lineno, node.col_offset, node.arg))
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.append((node.lineno, node.col_offset, node.id))
    ordered = dict.fromkeys(name for _, _, name in sorted(names))
    return {name: f"${number}" for number, name in enumerate(ordered)}


def _tree_text(node: Any, variables: Mapping[str, str]) -> str:
    """Like `ast.dump`, but without empty fields, because each version of Python adds some."""
    if isinstance(node, list):
        return f"[{','.join(_tree_text(one, variables) for one in node if not _is_docstring(one))}]"
    if isinstance(node, ast.Name):
        return variables.get(node.id, node.id)
    if isinstance(node, ast.arg):
        return variables.get(node.arg, node.arg)
    if isinstance(node, ast.JoinedStr):
        # Some versions of Python add empty texts to the parts of an f-string.
        pieces = [one for one in node.values if not isinstance(one, ast.Constant) or one.value]
        return f"f{_tree_text(pieces, variables)}"
    if not isinstance(node, ast.AST):
        return ascii(node)
    fields = [(name, one) for name, one in ast.iter_fields(node) if name not in _IGNORED and one not in (None, [])]
    parts = [f"{name}={_tree_text(one, variables)}" for name, one in sorted(fields)]
    return f"{type(node).__name__}({','.join(parts)})"


def _is_docstring(node: Any) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
