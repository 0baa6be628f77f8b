"""Lets the values that need no conversion bypass typer's converters.

Typer converts each value with pydantic, even a string to a string, and that import takes a sixth of the time of a short
command. Typer still gets all other values, including those that it must refuse.
"""

from __future__ import annotations

import functools
import inspect
import types
from typing import Annotated, Any, Literal, Union, get_args, get_origin


def pass_plain_values(command: Any, ctx: Any) -> None:
    """Set up the parameters of a command and of all its subcommands."""
    # From Python 3.14 on, typer's wrapper has the function's signature, but not its `__annotations__`.
    declared = inspect.signature(command.callback).parameters.values() if command.callback else ()
    hints = {one.name: one.annotation for one in declared}
    for parameter in command.get_params(ctx):
        hint = hints.get(parameter.name)
        kind, info = get_args(hint) if get_origin(hint) is Annotated else (None, None)
        if get_origin(kind) in (Union, types.UnionType):
            kind = get_args(kind)[0]  # of `str | None`
        parameter.process_value = functools.partial(_process_value, parameter, kind, info and info.parser)
    for subcommand in getattr(command, "commands", {}).values():
        pass_plain_values(subcommand, ctx)


def _process_value(parameter: Any, kind: Any, parser: Any, ctx: Any, value: Any) -> Any:
    """Convert a value, and give it to the parameter's callback, like the method of this name in click."""
    plain: Any
    if value is None and not parameter.required:
        plain = () if get_origin(kind) is list else None
    elif kind == list[str] and isinstance(value, (list, tuple)) and (value or not parameter.required):
        plain = list(value)
    elif parser is not None and isinstance(value, (str, int, float)):
        plain = parser(value)
    elif _is_plain(value, kind, parameter.default):
        plain = value
    else:
        return type(parameter).process_value(parameter, ctx, value)
    return plain if parameter.callback is None else parameter.callback(ctx, parameter, plain)


def _is_plain(value: object, kind: Any, default: object) -> bool:
    """Return True for a string, a valid choice, and the default of a number."""
    if get_origin(kind) is Literal:
        return value in get_args(kind)
    return type(value) is kind and (kind is str or value == default)
