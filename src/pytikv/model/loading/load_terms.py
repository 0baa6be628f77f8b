"""What the positions of a load depend on, in a progress file or in the store; see `jobs.continuing`."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.jobs.continuing import Restart, changed_life
from pytikv.jobs.fence import Fence
from pytikv.jobs.parts import Part, Record
from pytikv.model.files.file_sets import PartReader, rows_of
from pytikv.model.files.row_source import Reading
from pytikv.model.loading.earlier_rows import EarlierRows
from pytikv.model.loading.load_options import Load

_SPARE_TEXTS: Final = ("decimal", "date_format", "time_zone", "null", "defer_fields")
"""The options that cannot turn a text in a key into another one."""


class Changes(NamedTuple):
    """What a call must do about an earlier run. `reread` has the reasons to load some parts again, by their numbers."""

    restart: Restart
    reread: Mapping[int, str] = {}


class LoadTerms(NamedTuple):
    """What a load must have in common with an earlier run to continue it.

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

    async def changes(
        self, record: Record, rows: EarlierRows, reader: PartReader | None, new: Sequence[Part], how: str
    ) -> Changes:
        """Compare this call with an earlier run. Raises InvalidArgument if a file's rows would get other keys.

        A source without a `reader` can be read only once. `how` tells the user how to discard the positions.
        """
        if record.is_cancelled or changed_life(record.life, self.fence.life) or not any(map(rows_of, rows.parts)):
            return Changes(Restart())
        advice = (
            "the rows that it has written may have other keys now, and would stay. Repeat it with the earlier options "
            f"and files, or delete those rows and {how}"
        )
        careful = Restart(advice, fixed_options=self.key_options)
        reread = {number: _new_field(rows.parts[number], name) for number, name in rows.incomplete().items()}
        if reader is None:
            return Changes(careful, reread)
        before = self.options if record.options is None else record.options
        if any(before.get(name) != self.options.get(name) for name in self.key_options):
            return Changes(Restart() if await rows.keep_keys(reader, rows.parts, new) else careful)

        found = await rows.redetected(reader, new)
        reread |= {number: _redetection(rows.parts[number], options) for number, options in found.items()}
        doubtful = [rows.parts[number] for number, options in found.items() if options & self.key_options]
        if doubtful and not await rows.keep_keys(reader, doubtful, new):
            raise InvalidArgument(f"an earlier load is unfinished, and {reread[doubtful[0].number]}: {advice}")
        return Changes(careful, reread)

    def began_ts(self, earlier: Record | None) -> int:
        """Return when the first run of the load began in this store, or 0 if that is unknown."""
        if earlier is None or (earlier.life and self.fence.life and earlier.life.store != self.fence.life.store):
            return self.ts
        return int(earlier.notes.get("began_ts", 0))


def _new_field(part: Part, name: str) -> str:
    return f"the class has gained {name!r} since the earlier run read {part.name}"


def _redetection(part: Part, options: set[str]) -> str:
    return f"another value of {' and '.join(sorted(options))} is now detected for {part.name}"


def restart_note(reason: str) -> str:
    """Return the remark for a load that does not continue its earlier run."""
    return f"the unfinished load starts again, because {reason}"
