"""What the positions of a load depend on, in a progress file or in the store; see `jobs.continuing`. No I/O."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from typing import Final, NamedTuple

from pytikv.jobs.continuing import Restart
from pytikv.jobs.fence import Fence
from pytikv.jobs.parts import Record
from pytikv.model.files.row_source import Reading
from pytikv.model.loading.load_options import Load

_SPARE_TEXTS: Final = ("decimal", "date_format", "time_zone", "null", "defer_fields")
"""The options that cannot turn a text in a key into another one."""


class LoadTerms(NamedTuple):
    """The terms of one call.

    Attributes:
        fence: The table in its present life.
        options: See `Record.options`.
        key_options: The options whose change can give a row another key, so that a second load would not replace it.
        ts: When the call began.
    """

    fence: Fence
    options: Mapping[str, str]
    key_options: frozenset[str]
    ts: int

    @staticmethod
    def of(load: Load, reading: Reading, fence: Fence, ts: int) -> LoadTerms:
        """Return the terms of a call."""
        given = {**reading._asdict(), "defer_fields": sorted(load.options.defer_fields) or None}
        given["columns"] = reading.columns and tuple(reading.columns)
        options = {name: repr(value) for name, value in given.items() if value is not None}
        records = load.table.rows.records
        classes = {cls for name in load.table.schema.key_fields for cls in records.classes_of(name) or [object]}
        classes -= {int, bool, uuid.UUID, type(None)}
        if not classes:
            key_options = {"columns"}
        elif classes == {str}:
            key_options = given.keys() - _SPARE_TEXTS
        else:
            key_options = given.keys() - {"null", "defer_fields"}
        return LoadTerms(fence, options, frozenset(key_options), ts)

    def restart(self, how: str, *, has_rows: bool) -> Restart:
        """Return when the load starts again by itself. `how` tells the user how to discard its positions."""
        advice = (
            "the rows that it has written may have other keys now, and would stay. Repeat it with the earlier options, "
            f"or delete those rows and {how}"
        )
        return Restart(advice, fixed_options=self.key_options if has_rows else ())

    def began_ts(self, earlier: Record | None) -> int:
        """Return when the first run of the load began in this store, or 0 if that is unknown."""
        if earlier is None or (earlier.life and self.fence.life and earlier.life.store != self.fence.life.store):
            return self.ts
        return int(earlier.notes.get("began_ts", 0))


def restart_note(reason: str) -> str:
    """Return the remark for a load that does not continue its earlier run."""
    return f"the unfinished load starts again, because {reason}"
