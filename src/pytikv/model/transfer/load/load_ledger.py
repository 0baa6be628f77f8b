"""The progress file of a load, and the rules for resuming from it.

The file is a job ledger, so a run with workers can resume a run without them, and vice versa.
"""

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
from pytikv.jobs.fence import Fence
from pytikv.jobs.ledgers import FileLedger, State, new_record
from pytikv.jobs.parts import JobPart, Label, Record, totals
from pytikv.jobs.resuming import Restart, describe_new_generation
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
from pytikv.model.storage.location import TableLocation
from pytikv.model.transfer.load.key_log import EarlierRows, KeyLogFile, StepKeys
from pytikv.model.transfer.load.load_options import LoadContext

MAX_STALE_LINES = 1000
"""The file is compacted when it has this many lines more than twice the number of parts."""

_START: Final = b'{"label"'


def digest(value: object) -> str:
    """Return the SHA-256 of the `repr` of a value."""
    return hashlib.sha256(ascii(value).encode()).hexdigest()


def load_label(place: TableLocation, source: object) -> Label:
    """Return the job name and description for a load of `source` into the table at `place`."""
    return label_of(place, "load", f".{digest(str(source))[:8]}", f"{source} into table {place.name}")


def _is_ledger(path: Path) -> bool:
    with contextlib.suppress(OSError), path.open("rb") as file:
        return file.read(len(_START)) == _START
    return False


def parts_in(path: Path | None, label: Label) -> list[JobPart]:
    """Return the parts in the progress file `path`, or an empty list if it is missing or belongs to another load.

    Raises InvalidArgument.
    """
    state = FileLedger(path, label, "").read() if path is not None and _is_ledger(path) else None
    return state.parts if state is not None and state.record.label.name == label.name else []


class LoadLedger(FileLedger):
    """The progress file of a load, which stores the position of each part. `keys` is the key log beside it.

    `source` is the set of files, or the name of any other source. The ledger can also resume from a progress file of
    pytikv 0.3.0 and earlier, which has one row count for all parts.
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
        """The job record of the earlier run, if one was found. It is set even if this run starts over."""
        self._conditions = conditions
        self.keys = KeyLogFile(path)
        self._note = load.note
        self._found: State | None = None
        self._written = State(Record(self.label, self.identity), [])
        self._appended = 0

    @property
    def record(self) -> Record:
        """The job record that this run writes to the file."""
        return new_record(self)._replace(notes={"began_ts": self._conditions.began_ts(self.earlier)})

    async def find(self, new: list[JobPart], *, by_number: bool = False) -> list[JobPart] | None:
        """Return the parts with the positions of the earlier run, or None if there was none. Raises InvalidArgument.

        `new` has the parts of a fresh load. A file that has changed is loaded again from its start. With `by_number`,
        it is instead resumed after the same number of rows, provided that these rows are unchanged.
        """
        parts = await self._of_ledger(new, by_number) if _is_ledger(self._path) else self._of_checkpoint(new)
        if parts is not None:
            self.keys.trim(parts)
            self.earlier = self.earlier or Record(self.label)
            self._found = State(self.record, parts)
        return parts

    async def load(self) -> State | None:
        """Return the job record and the parts to resume from, or None for a new load. Call `find` first."""
        return self._found

    def write(self, state: State) -> None:
        """Rewrite the whole progress file with `state`."""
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
        """Delete the progress file and the key log."""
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
        # A stream has no size or modification time. Its reader verifies the checksum of the skipped rows instead.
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
        """Warn if rows of the earlier run were deleted. They are not reloaded, because the deletion may be intended."""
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
                # Reload all later files too, because with `keep_last` their rows must replace the rows of this file.
                if self._load.options.keep_last:
                    held.clear()
            if earlier is not None and earlier.number != part.number:
                # The key log refers to parts by number, so it is invalid once a part is renumbered.
                self.keys.remove()
            parts.append(part if earlier is None else earlier._replace(number=part.number))
        return parts

    def _of_checkpoint(self, new: list[JobPart]) -> list[JobPart] | None:
        checkpoint = Checkpoint(self._path, self.identity, file=self._top)
        parts = self._after(checkpoint.load(), new)
        return parts if checkpoint.exists else None

    def _after(self, rows: int, new: list[JobPart]) -> list[JobPart]:
        """Return the `new` parts with their first `rows` rows marked as done, and delete the key log."""
        self.keys.remove()
        parts = []
        for part in new:
            # A part of size 0 has an unknown row count. It is then the only part of the source, and gets all the rows.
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


# --- resume conditions ------------------------------------------------------------------------------------------------
# Decide whether the positions of an earlier run, in a progress file or in the database, are still valid.

_SPARE_TEXTS: Final = ("decimal", "date_format", "time_zone", "null", "defer_fields")
"""The options that cannot change the value of a string key."""


class ResumeDecision(NamedTuple):
    """How to treat the progress of an earlier run.

    `restart` is the rule for starting over if the options differ. `reread` maps the numbers of the parts that must be
    loaded again to the reason.
    """

    restart: Restart
    reread: Mapping[int, str] = {}


class ResumeConditions(NamedTuple):
    """What a run must have in common with an earlier run to resume it.

    Attributes:
        fence: Identifies the current incarnation of the table, which a restore or a truncation replaces.
        options: The options that affect the loaded values, each as its `repr`.
        key_options: The options that can change the key of a row. A reload would then not replace the earlier row.
        ts: The timestamp at which this run began.
    """

    fence: Fence
    options: Mapping[str, str]
    key_options: frozenset[str]
    ts: int

    @staticmethod
    def of(load: LoadContext, reading: FileOptions, fence: Fence, ts: int) -> ResumeConditions:
        """Return the conditions for a run with the file options `reading`, which began at `ts`."""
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
        """Compare this run with the earlier one in `record`, and decide what must be loaded again.

        `reader` is None if the source can be read only once. Raises InvalidArgument if a reload would give rows other
        keys, and so leave the old rows behind. `how` completes that error's advice on how to discard the progress.
        """
        if (
            record.is_cancelled
            or describe_new_generation(record.generation, self.fence.generation)
            or not any(map(rows_of, rows.parts))
        ):
            return ResumeDecision(Restart())
        advice = (
            "its rows may get other keys now, so the rows that it has written would stay beside them. Repeat it with "
            f"the earlier options and files. To start again instead, delete those rows and {how}"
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
        """Return the start timestamp of this load's first run in this database, or 0 if that is unknown."""
        if earlier is None or (
            earlier.generation and self.fence.generation and earlier.generation.store != self.fence.generation.store
        ):
            return self.ts
        return int(earlier.notes.get("began_ts", 0))


def _new_field(part: JobPart, name: str) -> str:
    return f"{name!r} now matches a field, but was left out when the earlier run read {part.name}"


def _redetection(part: JobPart, options: set[str]) -> str:
    return f"another value of the option {' and '.join(sorted(options))} is now detected for {part.name}"


def restart_note(reason: str) -> str:
    """Return the warning for a load that starts over instead of resuming."""
    return f"the unfinished load starts again, because {reason}"
