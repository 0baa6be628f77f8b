"""The layout that all help pages share: a summary, the examples, and then the details."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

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
