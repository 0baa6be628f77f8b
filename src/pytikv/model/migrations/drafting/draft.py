"""The steps of the next migration, and the order in which its file lists them. No I/O."""

from __future__ import annotations

import enum
from typing import NamedTuple

from pytikv.model.migrations.steps.base import SchemaStep


class Stage(enum.IntEnum):
    """A step may depend on those of earlier stages. What deletes data comes last, after all that can fail."""

    CREATE = enum.auto()
    EXPAND = enum.auto()
    LOOSEN = enum.auto()
    """The first stage of `after`."""
    REFER = enum.auto()
    TIGHTEN = enum.auto()
    DROP_INDEX = enum.auto()
    DROP_DATA = enum.auto()


class Entry(NamedTuple):
    """A step, with what its reviewer must know."""

    stage: Stage
    step: SchemaStep
    note: str = ""


class Draft:
    """Collects steps. Those of one stage keep their order."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.is_stopped = False
        """Whether the new release cannot read all rows that the old one may have stored."""

    def add(self, stage: Stage, step: SchemaStep, note: str = "") -> None:
        """Add a step."""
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
