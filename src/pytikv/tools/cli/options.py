"""Options that many commands share, and how a function becomes a command.

Options that several commands take together are the fields of a frozen dataclass, a *group*. A command takes a group as
one parameter, whose default is an instance. On the command line, the fields stand in the place of that parameter.
"""

import collections
import copy
import dataclasses
import enum
import functools
import inspect
import math
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args, get_origin, get_type_hints

import typer
from typer.core import TyperCommand, TyperGroup
from typer.models import ArgumentInfo, ParameterInfo

from pytikv.client.arguments import refuse_unix_time
from pytikv.settings.units import parse_duration
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.types import Timestamp

# --- durations --------------------------------------------------------------------------------------------------------

SECONDS: Final = "SECONDS"
"""The `metavar` that marks such an option. A float has it by default."""


def accept_durations(info: ParameterInfo, *, is_whole: bool) -> None:
    """Let an option take durations too. The command still gets seconds, within the option's `ge` and `le`."""
    low = -math.inf if info.min is None else info.min
    high = math.inf if info.max is None else info.max
    info.parser = lambda given: _seconds(given, low=low, high=high, is_whole=is_whole)
    info.min = info.max = None
    info.metavar = "DURATION"


def _seconds(given: str | float, *, low: float, high: float, is_whole: bool) -> float:
    seconds = _number(given)
    if math.isnan(seconds):
        raise typer.BadParameter(f"{given!r} is neither seconds nor a duration such as 500ms, 90s, 10m, 1h30m or 7d")
    if seconds < low:
        raise typer.BadParameter(f"{given} is less than {low:g} s")
    if seconds > high:
        raise typer.BadParameter(f"{given} is more than {high:g} s")
    if not is_whole:
        return seconds
    # 1.1h is not exactly 3960.0 as a float.
    if not round(seconds, 6).is_integer():
        raise typer.BadParameter(f"{given} is not a whole number of seconds")
    return round(seconds)


def _number(given: str | float) -> float:
    """Return the seconds, or NaN for a text that has none."""
    try:
        return float(given)
    except ValueError:
        seconds = parse_duration(str(given))
    return math.nan if seconds is None else seconds


# --- options ----------------------------------------------------------------------------------------------------------

DEFAULT_URL = "tikv://127.0.0.1:2379"

_BEFORE_TIKV_MS: Final = 1_420_070_400_000  # 2015
_VALUES: Final = {bool: "", int: "N", float: SECONDS, str: "TEXT", Path: "FILE"}
"""What the help shows for the value of an option without a `metavar`. Flags have none."""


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
        description="The store: tikv://HOST:PORT[,...] or embedded:///PATH, with options such as ?timeout=5.",
        show_default=True,
        callback=_url,
    ),
]
JsonOption = Annotated[bool, typer.Option("--json", description="Print JSON, one object per line.")]
RawOption = Annotated[bool, typer.Option("--raw", description="Print values unchanged, not escaped.")]
Encoding = Literal["text", "escaped", "hex", "base64"]
EncodingOption = Annotated[
    Encoding, typer.Option(description="Format of keys and values: text (UTF-8), escaped, hex or base64.")
]


def check_at(ts: int | None) -> None:
    """Refuse a value of --at that is no timestamp, such as a date in digits. A read there would find nothing."""
    if ts is None:
        return
    refuse_unix_time(ts, time.time())
    if ts < Timestamp.compose(_BEFORE_TIKV_MS):
        advice = "a timestamp is the Unix time in milliseconds, multiplied by 262144"
        raise Failure(f"--at {ts} is a timestamp from before any store existed", advice=advice, code=USAGE)


def metrics_address(text: str) -> tuple[str, int]:
    """Return the host and the port in a value of --metrics. Raises Failure."""
    host, _, port = text.rpartition(":")
    if not (port.isascii() and port.isdigit()):
        raise Failure(f"--metrics must be a port or HOST:PORT, such as 0.0.0.0:9464, not {text!r}", code=USAGE)
    return host.strip("[]") or "127.0.0.1", int(port)


class CheckedCommand(TyperCommand):
    """A command that refuses a repeated option, of whose values typer would keep only the last."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        _refuse_repeated_options(self, ctx, args)
        return super().parse_args(ctx, args)


class _CheckedGroup(TyperGroup):
    """Like `CheckedCommand`, for a command with subcommands."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        _refuse_repeated_options(self, ctx, args)
        return super().parse_args(ctx, args)


def _refuse_repeated_options(command: Any, ctx: Any, args: list[str]) -> None:
    # Tab completion parses the words too, and must not fail.
    if ctx.resilient_parsing:
        return
    _, _, given = command.make_parser(ctx).parse_args(args=list(args))
    for option, count in collections.Counter(given).items():
        if count == 1 or option.multiple or option.is_flag:
            continue
        # A shell alias may set the URL before the command, and a call may override it.
        if "--url" not in option.opts:
            ctx.fail(f"{max(option.opts, key=len)} may be given only once")


class Command(NamedTuple):
    """A function of the command line. Its docstring and the examples become its help.

    `panels` has its subcommands, by their headings in the help. With `needs_subcommand`, it cannot run without one.
    """

    function: Callable[..., None]
    examples: Sequence[str]
    cls: type[CheckedCommand] = CheckedCommand
    panels: Mapping[str, Sequence[Command]] | None = None
    needs_subcommand: bool = False

    def only(self, name: str | None) -> Command:
        """Return the command with only the subcommand `name`, or unchanged if it has no such subcommand."""
        for heading, subcommands in (self.panels or {}).items():
            for subcommand in subcommands:
                if command_name(subcommand.function.__name__) == name:
                    return self._replace(panels={heading: [subcommand]})
        return self

    def add_to(self, app: typer.Typer, panel: str) -> None:
        """Add the command to `app`, whose help lists it under the heading `panel`."""
        name, function = command_name(self.function.__name__), _for_typer(self.function)
        text, epilog = _help(self.function), epilog_of(self.examples)
        if self.panels is None:
            app.command(name, cls=self.cls, description=text, epilog=epilog, rich_help_panel=panel)(function)
            return
        parent = typer.Typer(no_args_is_help=self.needs_subcommand, invoke_without_command=not self.needs_subcommand)
        for heading, subcommands in self.panels.items():
            for subcommand in subcommands:
                subcommand.add_to(parent, heading)
        app.add_typer(
            parent,
            name=name,
            cls=_CheckedGroup,
            callback=function,
            description=text,
            epilog=epilog,
            rich_help_panel=panel,
        )


def command(*examples: str, **fields: Any) -> Callable[[Callable[..., None]], Command]:
    """Return the decorator that makes a `Command`, with its optional `fields`."""
    return lambda function: Command(function, examples, **fields)


def command_name(function: str) -> str:
    """Return how a function is called on the command line: `build-index`, or `import` for `import_`."""
    return function.removesuffix("_").replace("_", "-")


def _for_typer(function: Callable[..., None]) -> Callable[..., None]:
    """Return a function that has one parameter for each option, and calls `function` with its groups."""
    declared = inspect.signature(function).parameters.values()
    groups: dict[str, Any] = {one.name: one.default for one in declared if dataclasses.is_dataclass(one.default)}

    @functools.wraps(function)
    def call(**given: Any) -> None:
        for name, default in groups.items():
            fields = {field: given.pop(field) for field in vars(default)}
            given[name] = type(default)(**fields)
        function(**given)

    parameters = list(_parameters(function))
    vars(call)["__signature__"] = inspect.Signature(parameters)
    call.__annotations__ = {one.name: one.annotation for one in parameters}
    return call


def _parameters(source: Callable[..., Any]) -> Iterator[inspect.Parameter]:
    """Yield the parameters of a command or a group, with the fields of each group in its place."""
    hints = get_type_hints(source, include_extras=True)
    for name, one in inspect.signature(source).parameters.items():
        if dataclasses.is_dataclass(one.default):
            yield from _parameters(hints[name])
        else:
            yield one.replace(kind=one.KEYWORD_ONLY, annotation=_completed(name, hints[name]))


def _completed(name: str, hint: Any) -> Any:
    """Set the name of the value in the help, where typer would show a type. Let a time be a duration."""
    if get_origin(hint) is not Annotated:
        return hint
    kind, given = get_args(hint)
    info = copy.copy(given)
    if info.metavar is None:
        info.metavar = name.upper() if isinstance(info, ArgumentInfo) else _value_name(kind)
    if info.metavar == SECONDS:
        accept_durations(info, is_whole=int in (kind, *get_args(kind)))
    return Annotated[kind, info]


def _value_name(kind: Any) -> str:
    if isinstance(kind, type) and issubclass(kind, enum.Enum):
        return "|".join(member.value for member in kind)
    if get_origin(kind) is Literal:
        return "|".join(get_args(kind))
    return _VALUES[kind] if kind in _VALUES else _value_name(get_args(kind)[0])  # of `int | None` or `list[str]`


def _help(function: Callable[..., None]) -> str:
    paragraphs = inspect.cleandoc(function.__doc__ or "").split("\n\n")
    return escaped("\n\n".join(" ".join(paragraph.split()) for paragraph in paragraphs))


# --- help pages -------------------------------------------------------------------------------------------------------
# The layout that all help pages share: a summary, the examples, and then the details.

_EXAMPLES_OF_A_GROUP: Final = 3


def escaped(text: str) -> str:
    """Return a text that rich does not take for markup."""
    return text.replace("[", r"\[")


def epilog_of(examples: Sequence[str]) -> str:
    """Return the `epilog` in which a command keeps its examples until `lay_out` moves them."""
    return "\n".join(map(escaped, examples))


def lay_out(command: Any, ctx: Any) -> None:
    """Give a command and all its subcommands their help. A group without examples borrows those of its commands."""
    subcommands = list(getattr(command, "commands", {}).values())
    examples = _examples(command) or [one for sub in subcommands[:_EXAMPLES_OF_A_GROUP] for one in _examples(sub)[:1]]
    if examples:
        summary, *details = (command.help or "").split("\n\n")
        shown = "\n".join(["[bold]Examples[/bold]", *examples])
        command.help, command.epilog = "\n\n".join([summary, shown, *details]), None
    # Typer's own flags, such as --help, would show their type.
    for parameter in command.get_params(ctx):
        if getattr(parameter, "is_flag", False):
            parameter.metavar = ""
    for subcommand in subcommands:
        lay_out(subcommand, ctx)


def _examples(command: Any) -> list[str]:
    return str(command.epilog or "").splitlines()
