"""Options that many commands share."""

from __future__ import annotations

import copy
import enum
import inspect
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Final, Literal, get_args, get_origin, get_type_hints

import typer
from typer.core import TyperCommand
from typer.models import ArgumentInfo, ParameterInfo

from pytikv.client.arguments import refuse_unix_time
from pytikv.tools.cli.durations import SECONDS, accept_durations
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.help_pages import epilog_of, escaped
from pytikv.types import Timestamp

DEFAULT_URL = "tikv://127.0.0.1:2379"

_BEFORE_TIKV_MS: Final = 1_420_070_400_000  # 2015
_VALUES: Final = {bool: "", int: "N", float: SECONDS, str: "TEXT", Path: "FILE"}
"""What the help shows for the value of an option without a `metavar`. Flags have none."""


class Encoding(enum.StrEnum):
    TEXT = "text"
    ESCAPED = "escaped"
    HEX = "hex"
    BASE64 = "base64"


def _url(ctx: typer.Context, parameter: typer.CallbackParam, value: str) -> str:
    """Refuse an empty PYTIKV_URL, which typer would replace by the default."""
    source = ctx.get_parameter_source(parameter.name or "")
    is_default = source is not None and source.name == "DEFAULT"
    if not value or (is_default and os.environ.get("PYTIKV_URL") == ""):
        name = "PYTIKV_URL" if is_default else "--url"
        raise Failure(f"{name} is empty", advice="set it to a URL such as tikv://127.0.0.1:2379", code=USAGE)
    return value


UrlOption = Annotated[
    str,
    typer.Option(
        "--url",
        metavar="URL",
        envvar="PYTIKV_URL",
        help="The store: tikv://HOST:PORT[,...] or embedded:///PATH, with options such as ?timeout=5.",
        show_default=True,
        callback=_url,
    ),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON, one object per line.")]
RawOption = Annotated[bool, typer.Option("--raw", help="Print values unchanged, not escaped.")]
EncodingOption = Annotated[
    Encoding, typer.Option(help="Format of keys and values: text (UTF-8), escaped, hex or base64.")
]


def check_at(ts: int | None) -> None:
    """Refuse a value of --at that is no timestamp, such as a date in digits. A read there would find nothing."""
    if ts is None:
        return
    refuse_unix_time(ts, time.time())
    if ts < Timestamp.compose(_BEFORE_TIKV_MS):
        advice = "a timestamp is the Unix time in milliseconds, multiplied by 262144"
        raise Failure(f"--at {ts} is a timestamp from before any store existed", advice=advice, code=USAGE)


def add_command(
    app: typer.Typer,
    function: Callable[..., None],
    *examples: str,
    panel: str,
    name: str | None = None,
    cls: type[TyperCommand] | None = None,
) -> None:
    """Add a command to `app`. The function's docstring and the examples become its help."""
    _name_values(function)
    app.command(name, cls=cls, help=_help(function), epilog=epilog_of(examples), rich_help_panel=panel)(function)


def add_group(
    app: typer.Typer, group: typer.Typer, function: Callable[..., None], *examples: str, panel: str, name: str
) -> None:
    """Add a group of commands to `app`. `function` runs if no subcommand is given."""
    options = {"help": _help(function), "epilog": epilog_of(examples), "invoke_without_command": True}
    _name_values(function)
    group.callback(**options, rich_help_panel=panel)(function)  # type: ignore[arg-type]  # the options differ in type
    app.add_typer(group, name=name, rich_help_panel=panel)


def _name_values(function: Callable[..., None]) -> None:
    """Set the names of the values in the help, where typer would show types. Let times be durations."""
    hints = get_type_hints(function, include_extras=True)
    for name, hint in hints.items():
        for given in getattr(hint, "__metadata__", ()):
            if isinstance(given, ParameterInfo):
                kind = get_args(hint)[0]
                hints[name] = Annotated[kind, _completed(given, name, kind)]
    function.__annotations__ = hints


def _completed(given: ParameterInfo, name: str, kind: Any) -> ParameterInfo:
    info = copy.copy(given)
    if info.metavar is None:
        info.metavar = name.upper() if isinstance(info, ArgumentInfo) else _value_name(kind)
    if info.metavar == SECONDS:
        accept_durations(info, is_whole=int in (kind, *get_args(kind)))
    return info


def _value_name(kind: Any) -> str:
    if isinstance(kind, type) and issubclass(kind, enum.Enum):
        return "|".join(member.value for member in kind)
    if get_origin(kind) is Literal:
        return "|".join(get_args(kind))
    return _VALUES[kind] if kind in _VALUES else _value_name(get_args(kind)[0])  # of `int | None` or `list[str]`


def _help(function: Callable[..., None]) -> str:
    paragraphs = inspect.cleandoc(function.__doc__ or "").split("\n\n")
    return escaped("\n\n".join(" ".join(paragraph.split()) for paragraph in paragraphs))
