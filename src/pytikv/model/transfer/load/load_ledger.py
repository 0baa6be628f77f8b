"""The progress file of a load. It is the ledger of a job, so calls with and without workers share it."""

from __future__ import annotations

import contextlib
import hashlib
import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from pytikv.client.txn.for_tables.access import backend_of
from pytikv.errors import InvalidArgument
from pytikv.files.raw_export import Checkpoint
from pytikv.files.row_digest import changed_input
from pytikv.jobs.continuing import Restart, changed_life
from pytikv.jobs.fence import Fence
from pytikv.jobs.ledgers import FileLedger, State, terms_of
from pytikv.jobs.parts import JobPart, Label, Record, totals
from pytikv.model.formats.sources.file_sets import (
    FileSet,
    PartReader,
    acknowledged_rows,
    digest_of,
    extent_of,
    left_out_of,
    rows_of,
    with_left_out,
)
from pytikv.model.formats.sources.row_source import FileOptions
from pytikv.model.storage.job_ledgers import label_of
from pytikv.model.storage.place import Place
from pytikv.model.transfer.load.key_log import EarlierRows, KeyLogFile, StepKeys
from pytikv.model.transfer.load.load_options import LoadContext

MAX_STALE_LINES = 1000
"""The file is written anew when it has this many more lines than twice the number of parts."""

_START: Final = b'{"label"'


def digest(value: object) -> str:
    """Return a text that changes with the `repr` of a value."""
    return hashlib.sha256(ascii(value).encode()).hexdigest()


def load_label(place: Place, source: object) -> Label:
    """Return what the load of a file, a folder or another source is called."""
    return label_of(place, "load", f".{digest(str(source))[:8]}", f"{source} into table {place.name}")


def _is_ledger(path: Path) -> bool:
    with contextlib.suppress(OSError), path.open("rb") as file:
        return file.read(len(_START)) == _START
    return False


def parts_in(path: Path | None, label: Label) -> list[JobPart]:
    """Return the parts in a progress file, if it belongs to the load with that label. Raises InvalidArgument."""
    state = FileLedger(path, label, "").read() if path is not None and _is_ledger(path) else None
    return state.parts if state is not None and state.record.label.name == label.name else []


class LoadLedger(FileLedger):
    """Keeps the parts of a load, and in `keys` the keys of their rows. `source` is its files, or else its name.

    It also continues from the progress file of pytikv 0.3.0 and earlier, which has one row count for all parts.
    """

    def __init__(self, path: Path, load: LoadContext, source: FileSet | str, conditions: ResumeConditions) -> None:
        self._load, place = load, load.table.schema.place
        self._reader = PartReader(source, load.field_mapping) if isinstance(source, FileSet) else None
        self._top = str(source.top) if isinstance(source, FileSet) else None
        name = source.name if isinstance(source, FileSet) else source
        super().__init__(
            path, load_label(place, self._top or name), f"{name} into table {place.name!r}", conditions.fence
        )
        self.options: Mapping[str, str] | None = conditions.options
        self.earlier: Record | None = None
        """The record of the earlier run that `find` has found, even if this one starts again."""
        self._conditions = conditions
        self.keys = KeyLogFile(path)
        self._note = load.note
        self._found: State | None = None
        self._written = State(Record(self.label, self.identity), [])
        self._appended = 0

    @property
    def record(self) -> Record:
        """The record that this run writes."""
        return terms_of(self)._replace(notes={"began_ts": self._conditions.began_ts(self.earlier)})

    async def find(self, new: list[JobPart], *, by_number: bool = False) -> list[JobPart] | None:
        """Return the parts with the progress of an earlier run, or None. Raises InvalidArgument.

        `new` has the parts that a new load would have. A file that has changed is loaded again, or with `by_number`,
        continued after the same number of rows if these are unchanged.
        """
        parts = await self._of_ledger(new, by_number) if _is_ledger(self._path) else self._of_checkpoint(new)
        if parts is not None:
            self.keys.trim(parts)
            self.earlier = self.earlier or Record(self.label)
            self._found = State(self.record, parts)
        return parts

    async def load(self) -> State | None:
        """Return what `find` has found."""
        return self._found

    def write(self, state: State) -> None:
        """Replace the file."""
        super().write(state)
        self._written, self._appended = State(state.record, list(state.parts)), 0

    def note(self, part: JobPart) -> None:
        part = with_left_out(part, self._load.field_mapping.left_out)
        self._written.parts[part.number] = part
        self._appended += 1
        if self._appended > len(self._written.parts) + MAX_STALE_LINES:
            self.write(self._written)
        else:
            super().note(part)

    def remove(self) -> None:
        """Delete the file and its keys."""
        super().remove()
        self.keys.remove()

    async def _of_ledger(self, new: list[JobPart], by_number: bool) -> list[JobPart]:
        state = self.read()
        assert state is not None
        if state.record.identity != self.identity:
            raise InvalidArgument(
                f"{self._path} belongs to an import of {state.record.identity}, not {self.identity}: "
                "choose another file"
            )
        self.earlier = state.record
        written = EarlierRows(self._load, state.parts, self._steps)
        restart, reread = await self._conditions.changes(state.record, written, self._reader, new, "that file")
        if reason := self._reason_to_restart(state.record, restart):
            self._note(restart_note(reason))
            return self._after(0, new)
        await self._note_deletion(written)
        if reread or not by_number:
            return self._of_unchanged_files(state.parts, new, reread)
        # A stream has no stamp, and its reader compares the digest.
        is_unchanged = self._reader is not None and _stamps(state.parts) == _stamps(new)
        if not is_unchanged and any(rows_of(part) and digest_of(part) is None for part in state.parts):
            raise changed_input()
        if is_unchanged or self._reader is None:
            return self._of_unchanged_files(state.parts, new, reread)
        return await self._of_changed_file(self._reader, state.parts, new)

    async def _steps(self) -> AsyncIterator[StepKeys]:
        for step in self.keys.read():
            yield step

    async def _note_deletion(self, written: EarlierRows) -> None:
        """Report deleted rows. They are not loaded again, because the application may have handled them."""
        sample = await written.sample()
        if sample.are_some_deleted:
            self._note(
                f"rows of the earlier run were deleted since ({sample.missing:,} in a sample of {sample.size:,}), and "
                f"are skipped: to get them back, load the source again without {self._path}"
            )

    async def _of_changed_file(self, reader: PartReader, old: list[JobPart], new: list[JobPart]) -> list[JobPart]:
        rows = acknowledged_rows(old)
        if rows:
            new = [new[0]._replace(notes={**new[0].notes, "digest": digest_of(old[0])})]
            await backend_of(self._load.db).rt.run_blocking(
                reader.check_digest, new[0].moved(None, is_done=False, rows=rows)
            )
        left_out, bad = {name for part in old for name in left_out_of(part)}, totals(old)["bad"]
        parts = [with_left_out(part, left_out) for part in self._after(rows, new)]
        return [part._replace(counts={**part.counts, "bad": bad}) for part in parts[:1]] + parts[1:]

    def _of_unchanged_files(self, old: list[JobPart], new: list[JobPart], reread: Mapping[int, str]) -> list[JobPart]:
        held = {extent_of(part): part for part in old if rows_of(part)}
        parts = []
        for part in new:
            earlier = held.get(extent_of(part))
            if earlier is not None and (remark := _reload_note(earlier, part, reread)):
                self._note(remark)
                earlier = None
                # The rows of later files must still replace those of this one.
                if self._load.options.keep_last:
                    held.clear()
            if earlier is not None and earlier.number != part.number:
                # The keys are kept by the numbers of the parts.
                self.keys.remove()
            parts.append(part if earlier is None else earlier._replace(number=part.number))
        return parts

    def _of_checkpoint(self, new: list[JobPart]) -> list[JobPart] | None:
        checkpoint = Checkpoint(self._path, self.identity, file=self._top)
        parts = self._after(checkpoint.load(), new)
        return parts if checkpoint.exists else None

    def _after(self, rows: int, new: list[JobPart]) -> list[JobPart]:
        """Return the parts of a source whose first rows are done. Their keys are unknown."""
        self.keys.remove()
        parts = []
        for part in new:
            # A source that is continued by number has parts of unknown size only if it has a single part.
            own = min(rows, part.size or rows)
            parts.append(part.moved(None, is_done=0 < own == part.size, rows=own))
            rows -= own
        return parts


def _reload_note(earlier: JobPart, part: JobPart, reread: Mapping[int, str]) -> str:
    if earlier.number in reread:
        return f"{reread[earlier.number]}, so it is loaded again"
    if earlier.notes["stamp"] != part.notes["stamp"]:
        return f"{part.name} has changed since the earlier run, and is loaded again"
    return ""


def _stamps(parts: list[JobPart]) -> list[object]:
    return [part.notes["stamp"] for part in parts]


# --- load terms -------------------------------------------------------------------------------------------------------
# What the positions of a load depend on, in a progress file or in the store; see `jobs.continuing`.

_SPARE_TEXTS: Final = ("decimal", "date_format", "time_zone", "null", "defer_fields")
"""The options that cannot turn a text in a key into another one."""


class ResumeDecision(NamedTuple):
    """What a call must do about an earlier run. `reread` has the reasons to load some parts again, by their numbers."""

    restart: Restart
    reread: Mapping[int, str] = {}


class ResumeConditions(NamedTuple):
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
    def of(load: LoadContext, reading: FileOptions, fence: Fence, ts: int) -> ResumeConditions:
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
        return ResumeConditions(fence, options, frozenset(key_options), ts)

    async def changes(
        self, record: Record, rows: EarlierRows, reader: PartReader | None, new: Sequence[JobPart], how: str
    ) -> ResumeDecision:
        """Compare this call with an earlier run. Raises InvalidArgument if a file's rows would get other keys.

        A source without a `reader` can be read only once. `how` tells the user how to discard the positions.
        """
        if record.is_cancelled or changed_life(record.life, self.fence.life) or not any(map(rows_of, rows.parts)):
            return ResumeDecision(Restart())
        advice = (
            "the rows that it has written may have other keys now, and would stay. Repeat it with the earlier options "
            f"and files, or delete those rows and {how}"
        )
        careful = Restart(advice, fixed_options=self.key_options)
        incomplete = rows.incomplete(are_files=reader is not None)
        reread = {number: _new_field(rows.parts[number], name) for number, name in incomplete.items()}
        if reader is None:
            return ResumeDecision(careful, reread)
        before = self.options if record.options is None else record.options
        if any(before.get(name) != self.options.get(name) for name in self.key_options):
            return ResumeDecision(Restart() if await rows.have_same_keys(reader, rows.parts, new) else careful)

        found = await rows.redetected(reader, new)
        reread |= {number: _redetection(rows.parts[number], options) for number, options in found.items()}
        doubtful = [rows.parts[number] for number, options in found.items() if options & self.key_options]
        if doubtful and not await rows.have_same_keys(reader, doubtful, new):
            raise InvalidArgument(f"an earlier load is unfinished, and {reread[doubtful[0].number]}: {advice}")
        return ResumeDecision(careful, reread)

    def began_ts(self, earlier: Record | None) -> int:
        """Return when the first run of the load began in this store, or 0 if that is unknown."""
        if earlier is None or (earlier.life and self.fence.life and earlier.life.store != self.fence.life.store):
            return self.ts
        return int(earlier.notes.get("began_ts", 0))


def _new_field(part: JobPart, name: str) -> str:
    return f"{name!r} now matches a field, but was left out when the earlier run read {part.name}"


def _redetection(part: JobPart, options: set[str]) -> str:
    return f"another value of {' and '.join(sorted(options))} is now detected for {part.name}"


def restart_note(reason: str) -> str:
    """Return the remark for a load that does not continue its earlier run."""
    return f"the unfinished load starts again, because {reason}"
