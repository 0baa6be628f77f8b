"""The progress file of a load of many files. It is the ledger of a job, so calls with and without workers share it."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.jobs.ledgers import FileLedger, State
from pytikv.jobs.parts import Label, Part, Record
from pytikv.model.files.file_sets import FileSet, PartReader, rows_of
from pytikv.model.files.row_source import Numbered, OpenedRows, RowStream, source_of_checkpoint
from pytikv.model.storage.jobs import label_of
from pytikv.model.storage.place import Place
from pytikv.transfer.checkpoint import Checkpoint
from pytikv.transfer.csv_rows import BadRow, Note

_START: Final = b'{"label"'


def digest(value: object) -> str:
    """Return a text that changes with the `repr` of a value."""
    return hashlib.sha256(ascii(value).encode()).hexdigest()


def load_label(place: Place, files: FileSet) -> Label:
    """Return what the load of a file or a folder is called."""
    return label_of(place, "load", f".{digest(str(files.top))[:8]}", f"{files.top} into table {place.name}")


def is_ledger(path: Path) -> bool:
    """Tell whether a progress file exists, and is not the `Checkpoint` of a single source."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        return file.read(len(_START)) == _START
    return False


class LoadLedger(FileLedger):
    """Keeps the parts of a load. It can also continue from a `Checkpoint`, one row count for all files."""

    def __init__(self, path: Path, place: Place, files: FileSet) -> None:
        super().__init__(path, load_label(place, files), source_of_checkpoint(files.name, place.name))
        self._files = files
        self._found: State | None = None

    def find(self, new: list[Part], note: Note, *, keeps_last: bool = False) -> list[Part] | None:
        """Return the parts with the progress of an earlier run, or None. Raises InvalidArgument.

        `new` has the parts that a new load would have.
        """
        parts = self._of_ledger(new, note, keeps_last) if is_ledger(self._path) else self._of_checkpoint(new, note)
        if parts is not None:
            self._found = State(Record(self.label, self.identity), parts)
        return parts

    async def load(self) -> State | None:
        """Return what `find` has found."""
        return self._found

    def _of_ledger(self, new: list[Part], note: Note, keeps_last: bool) -> list[Part]:
        state = self.read()
        assert state is not None
        if state.record.identity != self.identity:
            raise InvalidArgument(
                f"{self._path} belongs to an import of {state.record.identity}, not {self.identity}: "
                "choose another file"
            )
        held = {_extent(part): part for part in state.parts if rows_of(part)}
        parts = []
        for part in new:
            earlier = held.get(_extent(part))
            if earlier is not None and earlier.notes["stamp"] != part.notes["stamp"]:
                note(f"{part.name} has changed since the earlier run, and is loaded again")
                earlier = None
                # The rows of later files must still replace those of this one.
                if keeps_last:
                    held.clear()
            parts.append(part if earlier is None else earlier._replace(number=part.number))
        return parts

    def _of_checkpoint(self, new: list[Part], note: Note) -> list[Part] | None:
        checkpoint = Checkpoint(self._path, self.identity, file=str(self._files.top), note=note)
        left = checkpoint.load()
        if not checkpoint.exists:
            return None
        parts = []
        for part in new:
            # Only a single text file can have such a checkpoint, and its size is unknown.
            rows = min(left, part.size or left)
            parts.append(part.moved(None, is_done=0 < rows == part.size, rows=rows))
            left -= rows
        return parts


def _extent(part: Part) -> tuple[str, int, int]:
    return part.name, part.notes.get("first", 0), part.size


@dataclasses.dataclass
class _Stretch:
    """The rest of a part within a stream. `start` and `end` count the rows of the stream."""

    part: Part
    start: int
    end: int | None = None


class PartStream:
    """The parts of a load as one source of rows, for a load without workers. It is also the load's `Progress`.

    The rows of earlier runs come first, from whichever parts they are, so that the load can skip them by their number.
    """

    def __init__(self, files: FileSet, reader: PartReader, parts: list[Part], ledger: LoadLedger | None) -> None:
        self._reader = reader
        self._parts = parts
        self._ledger = ledger
        self._stretches: list[_Stretch] = []
        self._is_written = False
        self._done_bytes = 0
        self._opened: OpenedRows | None = None
        self.exists = False
        """Whether an earlier run has left a progress file, or `save` has written one."""
        self.source = RowStream(files.name, self._open, locate=files.locator(parts))

    @contextlib.contextmanager
    def _open(self) -> Iterator[OpenedRows]:
        self._stretches = []
        self._done_bytes = sum(part.notes["bytes"] for part in self._parts if part.is_done)
        with contextlib.closing(self._rows()) as rows:
            yield OpenedRows(rows, sum(part.notes["bytes"] for part in self._parts), self._position)

    def _position(self) -> int:
        return self._done_bytes + (0 if self._opened is None else self._opened.position())

    def _rows(self) -> Generator[Numbered | BadRow, None, None]:
        for part in filter(rows_of, self._parts):
            with self._reader.open(part, 0, rows_of(part)) as opened:
                yield from opened.rows
        count = self.load()
        for part in self._parts:
            if part.is_done:
                continue
            self._stretches.append(stretch := _Stretch(part, count))
            with self._reader.open(part, rows_of(part)) as opened:
                self._opened = opened
                try:
                    for row in opened.rows:
                        count += 1
                        yield row
                finally:
                    self._opened = None
            stretch.end = count
            self._done_bytes += part.notes["bytes"]

    def load(self) -> int:
        """Return the number of rows that earlier runs have acknowledged."""
        return sum(map(rows_of, self._parts))

    def save(self, acknowledged: int, *, now: bool = False) -> None:
        """Store the position that each part has after the first `acknowledged` rows of the stream."""
        assert self._ledger is not None
        if not self._is_written:
            self._ledger.write(State(Record(self._ledger.label, self._ledger.identity), self._parts))
            self._is_written = self.exists = True
        for part in _positions(self._stretches, acknowledged):
            self._ledger.note(part)
        self._stretches = [one for one in self._stretches if one.end is None or one.end > acknowledged]

    def remove(self) -> None:
        """Remove the file, because the load is complete."""
        assert self._ledger is not None
        self._ledger.remove()


def _positions(stretches: Sequence[_Stretch], acknowledged: int) -> Iterator[Part]:
    for one in stretches:
        if one.end is not None and one.end <= acknowledged:
            yield one.part.moved(None, is_done=True, rows=one.end - one.start)
        elif acknowledged > one.start:
            yield one.part.moved(None, rows=acknowledged - one.start)
