"""The steps of the next migration, and the order in which its file lists them. No I/O."""

import enum
import re
import textwrap
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from pytikv.model import migrations
from pytikv.model.migrations.steps.base import SchemaStep
from pytikv.model.schema.definition.source import INDENT, QUOTED, WIDTH, call, laid_out, literal, one_line


class Stage(enum.IntEnum):
    """The order of steps in a migration. Destructive steps come last, after everything that can fail."""

    CREATE = enum.auto()
    EXPAND = enum.auto()
    LOOSEN = enum.auto()
    """The first stage of `after`."""
    REFER = enum.auto()
    TIGHTEN = enum.auto()
    DROP_INDEX = enum.auto()
    DROP_DATA = enum.auto()


class Entry(NamedTuple):
    """A step of a draft. `note` becomes a comment above it."""

    stage: Stage
    step: SchemaStep
    note: str = ""


class Draft:
    """Collects steps. Those of one stage keep their order."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.is_stopped = False
        """Whether the new release may be unable to read rows that the old release has stored."""

    def add(self, stage: Stage, step: SchemaStep, note: str = "") -> None:
        """Add `step` at the end of its `stage`. `note` becomes a comment above the step in the file."""
        self.entries.append(Entry(stage, step, note))
        self.entries.sort(key=lambda entry: entry.stage)

    @property
    def before(self) -> list[Entry]:
        """The entries for `apply`."""
        return [entry for entry in self.entries if entry.stage < Stage.LOOSEN]

    @property
    def after(self) -> list[Entry]:
        """The entries for `finish`."""
        return [entry for entry in self.entries if entry.stage >= Stage.LOOSEN]


# --- file text --------------------------------------------------------------------------------------------------------
# The text of a migration file.

_STANDARD: Final = {
    "datetime": ("UTC", "date", "datetime", "time", "timedelta", "timezone"),
    "decimal": ("Decimal",),
    "enum": ("Enum", "Flag", "IntFlag"),
    "typing": ("Annotated", "Any", "Literal", "NamedTuple"),
    "uuid": ("UUID",),
}
_STOPPED: Final = """# If a stored row does not fit the narrower types, apply needs --stopped.
stopped = True
"""


def file_text(parent: str | None, draft: Draft) -> str:
    """Return the source of a migration for `draft`. It imports only from the standard library and from pytikv."""
    sections = [
        *_head(draft.entries),
        f"parent = {one_line(literal(parent))}\n",
        _STOPPED if draft.is_stopped else "",
        _list("before", draft.before),
        _list("after", draft.after),
    ]
    return "\n".join(filter(None, sections))


def squash_text(replaced: Sequence[str], steps: Sequence[SchemaStep], notes: Sequence[str]) -> str:
    """Return the source of a squashed migration with `steps`. The `notes` become comments above `after`."""
    entries = [Entry(Stage.CREATE, step) for step in steps]
    sections = [
        *_head(entries),
        "parent = None\n",
        f"replaces = {one_line(literal(replaced[-1]))}\n",
        laid_out(("replaced_files = ", literal(list(replaced)))) + "\n",
        _list("before", entries),
        "".join(f"{line}\n" for note in notes for line in _comment(note, "")) + _list("after", []),
    ]
    return "\n".join(filter(None, sections))


def _head(entries: Sequence[Entry]) -> list[str]:
    code = re.sub(QUOTED, "", " ".join(one_line(entry.step.source()) for entry in entries))
    used = set(re.findall(r"(?<![\w.])\w+", code))
    standard = "".join(_import(module, names, used) for module, names in _STANDARD.items())
    return [_directives(code), standard, _import(migrations.__name__, migrations.__all__, used)]


def _comment(text: str, indent: str) -> list[str]:
    # A note may quote a name with any character.
    printable = "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)
    return textwrap.wrap(printable, WIDTH, initial_indent=f"{indent}# ", subsequent_indent=f"{indent}# ")


def _directives(code: str) -> str:
    text = ""
    # A linter would replace these comparisons by `is`, which columns cannot define.
    if re.search(r"[=!]= (None|True|False)", code):
        text += "# ruff: noqa: E711, E712\n"
    # mypy allows no call within a type, and takes the result of `Enum(...)` for a member.
    if re.search(r"\b(Record|Enum|Flag|IntFlag|NamedTuple)\(", code):
        text += "# mypy: ignore-errors\n"
    return text


def _import(module: str, offered: Sequence[str], used: Collection[str]) -> str:
    names = [name for name in offered if name in used]
    if not names:
        return ""
    line = f"from {module} import {', '.join(names)}"
    if len(line) > WIDTH:
        line = laid_out(call(f"from {module} import ", *names))
    return f"{line}\n"


def _list(name: str, entries: Sequence[Entry]) -> str:
    if not entries:
        return f"{name} = []  # type: list[object]\n"
    lines = [f"{name} = ["]
    for entry in entries:
        lines += _comment(entry.note, INDENT)
        lines.append(laid_out((entry.step.source(), ","), INDENT))
    return "\n".join([*lines, "]\n"])
