"""Accept command lines in the order that other tools have: `pytikv help get`, and `pytikv --url URL table ls`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

_SHARED: Final = {"--url": 2, "--tables": 2, "--json": 1}
"""The options that may stand before a command, with their number of words."""


def in_usual_order(root: Any, words: Sequence[str]) -> list[str]:
    """Return the words with the command first. An option that is given again after the command keeps precedence."""
    command, rest = root, list(words)
    path: list[str] = []
    moved: list[str] = []
    while rest and _is_group(command):
        word = rest[0]
        name = word.partition("=")[0]
        count = 1 if "=" in word else _SHARED.get(name, 0)
        if word in command.commands:
            command = command.commands[word]
            path.append(rest.pop(0))
        elif word == "help":
            return in_usual_order(root, [*path, *rest[1:], "--help"])
        elif name in _SHARED and count <= len(rest) and not _has_option(command, name):
            moved, rest = moved + rest[:count], rest[count:]
        else:
            break
    # Without a command that can run, the help or the error about the command is more useful than one about an option.
    if _is_group(command) and not _has_option(command, "--url"):
        return [*path, *rest]
    return [*path, *moved, *rest]


def _is_group(command: Any) -> bool:
    return hasattr(command, "commands")


def _has_option(command: Any, name: str) -> bool:
    return any(name in parameter.opts for parameter in command.params)
