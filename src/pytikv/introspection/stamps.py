"""Find the fields that a class sets to the present time whenever a record is built, and so at each read.

Only what the source proves is found: the value is the time and nothing of the record, and no condition leads around it.
"""

from __future__ import annotations

import ast
import inspect
import types
from collections.abc import Iterator
from typing import Any, Final

from pytikv.introspection.functions import references, syntax_of
from pytikv.introspection.libraries import is_model, pydantic_decorators

_CLOCKS: Final = ("time", "time_ns", "date.today", "datetime.today", "datetime.now", "datetime.utcnow")
"""The qualified names of Python's built-in functions that return the present time."""
_FORMS: Final = ("replace", "date", "astimezone", "isoformat", "timestamp", "year")
"""The attributes of a time that give the same time in another form."""
_CONVERSIONS: Final = ("int", "round", "str")


def stamped_names(cls: type) -> set[str]:
    """Return the names of such attributes of a class."""
    return {*_of_hooks(cls), *_of_field_validators(cls)}


def timed_names(cls: type) -> set[str]:
    """Return the attributes that a hook of a class may set from the present time, also under a condition."""
    found = set()
    for function, node in _hooks(cls):
        for statement in (one for one in ast.walk(node) if isinstance(one, ast.stmt)):
            name, value = _assignment(statement, function.__code__.co_varnames[0])
            parts = [one for one in ast.walk(value) if isinstance(one, ast.expr)] if value else []
            if any(_is_time(one, function) for one in parts):
                found.add(name)
    return found


def _hooks(cls: Any) -> Iterator[tuple[types.FunctionType, ast.FunctionDef]]:
    hooks = [getattr(cls, "model_post_init" if is_model(cls) else "__post_init__", None)]
    hooks += [one.func for one in _validators(cls, "model_validators") if one.info.mode == "after"]
    return filter(None, map(_source_of, hooks))


def _of_hooks(cls: Any) -> Iterator[str]:
    for function, node in _hooks(cls):
        record = function.__code__.co_varnames[0]
        for statement in _unconditional(node):
            name, value = _assignment(statement, record)
            if value is not None and _is_time(value, function) and _mentions(node, record, name) == 1:
                yield name


def _of_field_validators(cls: Any) -> Iterator[str]:
    for validator in _validators(cls, "field_validators"):
        if (found := _source_of(validator.func)) is not None:
            function, node = found
            results = [one.value for one in ast.walk(node) if isinstance(one, ast.Return)]
            if results and all(one is not None and _is_time(one, function) for one in results):
                yield from validator.info.fields


def _validators(cls: Any, kind: str) -> list[Any]:
    return list(getattr(pydantic_decorators(cls), kind, {}).values())


def _source_of(method: Any) -> tuple[types.FunctionType, ast.FunctionDef] | None:
    function = getattr(method, "__func__", method)
    # A decorator of the program may decide whether the function runs.
    if _is_of_pydantic(function):
        function = inspect.unwrap(function)
    # Its own hooks set no time, and parsing their module would delay a table's first call by about 50 ms.
    if _is_of_pydantic(function):
        return None
    if not isinstance(function, types.FunctionType) or not function.__code__.co_argcount:
        return None
    node = syntax_of(function)
    return (function, node) if isinstance(node, ast.FunctionDef) else None


def _is_of_pydantic(function: object) -> bool:
    return str(getattr(function, "__globals__", {}).get("__name__", "")).startswith("pydantic.")


def _unconditional(function: ast.FunctionDef) -> Iterator[ast.stmt]:
    """Yield the statements that each successful call runs."""
    for statement in function.body:
        if any(isinstance(one, ast.Return) for one in ast.walk(statement)):
            return
        yield statement


def _assignment(statement: ast.stmt, record: str) -> tuple[str, ast.expr | None]:
    """Return the field that a statement sets, and its value. The value is None for any other statement."""
    match statement:
        case ast.Assign([ast.Attribute(ast.Name(target), name)], value) if target == record:
            return name, value
        case ast.Expr(ast.Call(ast.Attribute(attr="__setattr__"), [ast.Name(target), ast.Constant(str(name)), value])):
            return name, value if target == record else None
        case _:
            return "", None


def _mentions(function: ast.FunctionDef, record: str, field: str) -> int:
    """Count the places that may read or set a field: it is named, or the whole record is handed on."""
    harmless: list[ast.AST | None] = []
    for node in ast.walk(function):
        if isinstance(node, ast.Return) or (isinstance(node, ast.Attribute) and node.attr not in (field, "__dict__")):
            harmless.append(node.value)
        elif isinstance(node, ast.Expr) and _assignment(node, record)[0] not in ("", field):
            harmless += getattr(node.value, "args", ())[:1]
    uses = [one for one in ast.walk(function) if isinstance(one, ast.Name) and one.id == record]
    return sum(one not in harmless for one in uses)


def _is_time(value: ast.expr, function: types.FunctionType) -> bool:
    """Tell whether an expression is the present time in some form, whatever the function's variables are."""
    variables = {*function.__code__.co_varnames, *function.__code__.co_cellvars}
    if any(isinstance(one, ast.Name) and one.id in variables for one in ast.walk(value)):
        return False
    match value:
        case ast.Call(ast.Name(name), [inner]) if name in _CONVERSIONS:
            return _is_time(inner, function)
        case ast.Call(ast.Attribute(inner, name)) | ast.Attribute(inner, name) if name in _FORMS:
            return _is_time(inner, function)
        case ast.BinOp(inner, ast.Add() | ast.Sub()):
            return _is_time(inner, function)
        case ast.Call(called):
            meant = dict(references(function)).get(ast.unparse(called))
            return isinstance(meant, types.BuiltinFunctionType) and meant.__qualname__ in _CLOCKS
        case _:
            return False
