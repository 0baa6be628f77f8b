"""The question that a command asks before it deletes many keys."""

import sys
from typing import Annotated

import typer

from pytikv.tools.cli.failures import USAGE, Failure

YesOption = Annotated[bool, typer.Option("--yes", "-y", description="Delete without confirmation.")]
AllOption = Annotated[
    bool, typer.Option("--all", description="Confirm that a deletion is meant to have no prefix or bound.")
]


def refuse_empty(advice: str, **arguments: str | None) -> None:
    """Raise Failure if an argument that limits a destructive action is empty, as from a variable that is not set."""
    for name, text in arguments.items():
        if text == "":
            raise Failure(f"the {name} is empty, which could delete more than you intend", advice=advice, code=USAGE)


def _is_interactive() -> bool:
    return sys.stdin.isatty()


def can_ask() -> bool:
    """Tell whether there is a terminal to ask in."""
    return _is_interactive()


def require_terminal(what: str) -> None:
    """Raise Failure if there is nobody to ask before deleting `what`."""
    if not _is_interactive():
        raise Failure(f"deleting {what} needs a confirmation", advice="add --yes", code=USAGE)


def confirm_deletion(what: str, url: str, *, briefly: str = "") -> None:
    """Return if the user agrees to delete `what`. Without a terminal, raises Failure with `briefly` or `what`."""
    require_terminal(briefly or what)
    from pytikv.settings.url import redacted

    typer.confirm(f"Delete {what} from {redacted(url)}?", abort=True, err=True)


def keys_text(prefix: str | None, start: str | None = None, end: str | None = None) -> str:
    """Describe the keys with a prefix or in a range. All three are escaped."""
    if prefix:
        return f"all keys that begin with {prefix}"
    bounds = (f" from {start}" if start else "") + (f" below {end}" if end else "")
    return f"all keys{bounds}" if bounds else "ALL keys"
