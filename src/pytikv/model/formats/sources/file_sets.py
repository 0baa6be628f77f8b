"""Split the files of a load into the parts of a job, and read these parts.

A text file is one part. A Parquet file is split at its row groups. The position of a part is the number of rows that it
has processed, including bad rows. `JobPart.notes` has these entries:

* `first`: for Parquet, the row of the file at which the part begins.
* `before`: for Parquet, the number of rows in all earlier files.
* `bytes`: the part's share of the file size.
* `stamp`: the size and the modification time of the file.
* `bookmark`: the bookmark of a text file. In a folder, it starts with the results of `folder_prescan`.
* `digest`: the checksum of the processed rows, for a single file with a progress file.
* `left_out`: the source columns that matched no field.
"""

import contextlib
import dataclasses
import itertools
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import BadRow, Note
from pytikv.files.row_digest import RowDigest
from pytikv.jobs.parts import JobPart
from pytikv.jobs.splitting import MAX_PARTS
from pytikv.model.formats.conversion.columns import Keyless
from pytikv.model.formats.conversion.field_mapping import FieldMapping
from pytikv.model.formats.conversion.time_zones import zoned_rows
from pytikv.model.formats.sources.arrow_input import ParquetRows
from pytikv.model.formats.sources.bookmarks import differing_options
from pytikv.model.formats.sources.folder_prescan import (
    DialectComparison,
    FileScan,
    FolderPrescan,
    first_change,
    scan_file,
)
from pytikv.model.formats.sources.folders import (
    SourceFile,
    check_parquet,
    fingerprint,
    folder_files,
    is_text_folder,
    partitions_above,
    source_file,
)
from pytikv.model.formats.sources.row_source import (
    FileOptions,
    FileStart,
    Numbered,
    OpenedRows,
    checked_format,
    file_converter,
    open_file,
)

PART_ROWS = 50_000
"""Small row groups are combined until a part has this many rows."""

_LINES: Final = 10**12
"""Makes line numbers unique in a folder of text files: (part number + 1) * `_LINES` + line number in the file."""
_LINE_IN_TEXT: Final = re.compile(r"(?<=in line )\d{13,}")


def rows_of(part: JobPart) -> int:
    """Return the position of a part: the number of rows that it has processed, including bad rows."""
    return part.counts.get("rows", 0)


def extent_of(part: JobPart) -> tuple[str, int, int]:
    """Return the file name, the first row and the size of a part, which identify it across runs of a load."""
    return part.name, part.notes.get("first", 0), part.size


def advanced(part: JobPart, opened: OpenedRows, rows: int, *, is_done: bool, **counts: int) -> JobPart:
    """Return `part` with its position advanced by `rows`, and with the current digest and bookmark of `opened`."""
    part = part.moved(None, is_done=is_done, rows=rows, **counts)
    if opened.digest is not None:
        part = part._replace(notes={**part.notes, "digest": opened.digest.at(rows_of(part))})
    if opened.bookmark is None:
        return part
    return part._replace(notes={**part.notes, "bookmark": opened.bookmark.at(rows_of(part))})


def digest_of(part: JobPart) -> list[int] | None:
    """Return the digest of a part's processed rows, or None if it is missing or stale.

    Workers and pytikv 0.6 advance the position without updating the digest.
    """
    digest: list[int] | None = part.notes.get("digest")
    return digest if digest and digest[0] == rows_of(part) else None


def with_left_out(part: JobPart, names: Collection[str]) -> JobPart:
    """Return `part` with a record that the source columns `names` matched no field, and were not loaded."""
    if not names:
        return part
    return part._replace(notes={**part.notes, "left_out": sorted({*left_out_of(part), *names})})


def left_out_of(part: JobPart) -> list[str]:
    """Return the source columns that matched no field when the rows of a part were written."""
    return list(part.notes.get("left_out", ()))


def acknowledged_rows(parts: Sequence[JobPart]) -> int:
    """Return the number of rows from the start of the source that need not be read again."""
    finished = list(itertools.takewhile(lambda part: part.is_done, parts))
    return sum(map(rows_of, parts[: len(finished) + 1]))


@dataclasses.dataclass(frozen=True)
class FileSet:
    """The location of a load's files, and the options for reading them. `top` is the folder, or the single file.

    It does not list the files, because it is sent to the workers with each task.
    """

    top: Path
    reading: FileOptions
    is_folder: bool
    is_parquet: bool
    is_many: bool
    name: str
    """Identifies the source in a progress file."""

    @property
    def has_own_lines(self) -> bool:
        """Whether line numbers restart in each file.

        The rows of Parquet files are numbered across all files instead.
        """
        return self.is_folder and not self.is_parquet

    @property
    def is_continued_by_number(self) -> bool:
        """Whether a load can resume after the file has changed, provided that the rows that it skips are the same."""
        return not self.is_folder and not self.is_parquet

    def file(self, name: str) -> SourceFile:
        """Return the file that belongs to the part with this name. Raises OSError."""
        return source_file(self.top, self.top / name if self.is_folder else self.top)

    def first_line(self, part: JobPart) -> int:
        """Return the offset that makes the line numbers of a part unique within the load; see `_LINES`."""
        return (part.number + 1) * _LINES if self.has_own_lines else 0

    def locator(self, parts: Iterable[JobPart]) -> Callable[[BadRow], BadRow] | None:
        """Return a function that converts a bad row's internal line number to a file name and a line.

        Return None if the line numbers need no conversion.
        """
        names = {part.number + 1: part.name for part in parts}

        def shown(found: re.Match[str]) -> str:
            number, line = divmod(int(found[0]), _LINES)
            return f"{line} of {names[number]}"

        def locate(row: BadRow) -> BadRow:
            number, line = divmod(row.line, _LINES)
            return BadRow(line, f"{names[number]}: {_LINE_IN_TEXT.sub(shown, row.reason)}")

        return locate if self.has_own_lines else None


def find_files(name: str, reading: FileOptions, field_mapping: FieldMapping) -> tuple[FileSet, list[SourceFile]]:
    """Return the `FileSet` for the file or folder `name`, and the list of its files.

    Raises InvalidArgument, OSError.
    """
    top = Path(os.path.abspath(name))
    is_folder = top.is_dir()
    if not is_folder:
        files = [source_file(top, top)]
        is_parquet = checked_format(name, reading, field_mapping.note) == "parquet"
        place = str(top) if reading.sheet is None else f"sheet {reading.sheet!r} of {top}"
        return FileSet(top, reading, is_folder, is_parquet, False, place), files

    if reading.sheet is not None:
        raise InvalidArgument(f"{name} is not a workbook, so it has no sheet {reading.sheet!r}")
    files = folder_files(Path(name), field_mapping.note)
    is_parquet = not is_text_folder(files, reading.format)
    if is_parquet:
        check_parquet(name, files)
    # Users correct text files between runs, so their sizes do not identify the load. `stamp` reveals the change.
    known = files if is_parquet else [file._replace(size_bytes=0) for file in files]
    is_many, place = len(files) > 1, f"{top} (files {fingerprint(known)})"
    return FileSet(top, reading, is_folder, is_parquet, is_many, place), files


class PartReader:
    """Plans and reads the parts of a `FileSet`. Use it in one task at a time."""

    def __init__(self, files: FileSet, field_mapping: FieldMapping) -> None:
        self._files = files
        self._converter = file_converter(field_mapping, files.reading)
        self._parquet = ParquetRows(self._converter, partitions_above(str(files.top)), names_files=files.is_many)

    def parts(self, files: Sequence[SourceFile]) -> list[JobPart]:
        """Return the parts of a new load. Raises InvalidArgument if the columns of a Parquet file do not fit."""
        if not self._files.is_parquet:
            return [_part(number, file, 0, file.size_bytes) for number, file in enumerate(files)]
        groups = self._parquet.check(files)
        least = max(PART_ROWS, sum(map(sum, groups)) // MAX_PARTS)
        parts: list[JobPart] = []
        before = 0
        for file, sizes in zip(files, groups, strict=True):
            rows = sum(sizes)
            for first, end in itertools.pairwise(_borders(sizes, least)):
                share = file.size_bytes * end // rows - file.size_bytes * first // rows
                parts.append(_part(len(parts), file, end - first, share, first=first, before=before))
            before += rows
        return parts

    def prescanned(self, parts: list[JobPart], earlier: Sequence[JobPart]) -> list[JobPart]:
        """Return `parts` with the results of the prescan in their bookmarks, if the source is a folder of text files.

        The results in the parts of an `earlier` run are reused if the files and the options are unchanged. Raises
        InvalidArgument, OSError.
        """
        if self._files.is_parquet or not self._files.is_many:
            return parts
        if self.must_prescan(parts, earlier):
            return self._prescan_here(parts, self._converter.note)
        return self.with_facts(parts, {part.name: part.notes["bookmark"]["facts"] for part in earlier})

    def must_prescan(self, parts: Sequence[JobPart], earlier: Sequence[JobPart]) -> bool:
        """Return True if the files need a prescan, and the results of the `earlier` run cannot be reused."""
        if self._files.is_parquet or not self._files.is_many:
            return False
        bookmark = self._files.reading.bookmark()
        decided = {part.name: part.notes["stamp"] for part in earlier if bookmark.fits(part.notes.get("bookmark"))}
        return decided != {part.name: part.notes["stamp"] for part in parts} or len(earlier) != len(parts)

    def prescan(self, parts: Sequence[JobPart], note: Note) -> FolderPrescan:
        """Return a new `FolderPrescan` for the files of `parts`. The caller runs its scans."""
        return FolderPrescan([part.name for part in parts], self._converter, self._files.reading, note)

    def take(self, look: FileScan | DialectComparison) -> Any:
        """Run one scan that a `FolderPrescan` has requested, and return its result. Raises OSError."""
        path = str(self._files.file(look.name).path)
        if isinstance(look, DialectComparison):
            return first_change(look, path, self._converter, self._files.reading)
        return scan_file(look, path, self._converter, self._files.reading)

    def _prescan_here(self, parts: Sequence[JobPart], note: Note) -> list[JobPart]:
        prescan = self.prescan(parts, note)
        prescan.decide_dialects(map(self.take, prescan.dialect_scans()))
        prescan.decide_forms(map(self.take, prescan.format_scans()))
        prescan.refuse_changes(map(self.take, prescan.comparisons))
        return self.with_facts(parts, prescan.facts)

    def with_facts(self, parts: Sequence[JobPart], facts: Mapping[str, Mapping[str, Any]]) -> list[JobPart]:
        """Return `parts` with new bookmarks that contain `facts`, the detection results by file name."""
        prescanned = []
        for part in parts:
            bookmark = self._files.reading.bookmark()
            bookmark.facts.update(facts[part.name])
            prescanned.append(part._replace(notes={**part.notes, "bookmark": bookmark.at(0)}))
        return prescanned

    def redetected(self, earlier: JobPart, new: JobPart) -> set[str]:
        """Return the options, such as `decimal`, whose detected value differs between two runs of a part."""
        if "bookmark" not in earlier.notes:
            return set()
        if not self._files.is_many and earlier.notes["stamp"] != new.notes["stamp"]:
            # Ignore warnings and errors here, because the load reports them when it opens the file.
            with contextlib.suppress(InvalidArgument):
                (new,) = self._prescan_here([new], lambda _: None)
        return differing_options(earlier.notes["bookmark"], new.notes["bookmark"]) if "bookmark" in new.notes else set()

    @contextlib.contextmanager
    def open(
        self, part: JobPart, start: int, stop: int | None = None, digest: RowDigest | None = None
    ) -> Iterator[OpenedRows]:
        """Open the rows of a part from `start` to before `stop`. Raises InvalidArgument, OSError."""
        file = self._files.file(part.name)
        if _stamp(file) != part.notes["stamp"]:
            raise InvalidArgument(
                f"{file.path} has changed during the load, or a worker sees a different file at that path: load it "
                "again when it no longer changes"
            )
        if self._files.is_parquet:
            first, end = part.notes["first"], part.size if stop is None else stop
            with contextlib.closing(self._parquet.rows(file, part.notes["before"], first + start, first + end)) as rows:
                zoned = zoned_rows(rows, self._converter.records, self._converter.given.zone)
                yield OpenedRows(zoned, None, lambda: part.notes["bytes"] * (self._parquet.done - first) // part.size)
            return
        with contextlib.ExitStack() as stack:
            with self._naming(file):
                begin = FileStart(start, part.notes.get("bookmark"), digest, file.partitions)
                opened = stack.enter_context(open_file(self._converter, str(file.path), self._files.reading, begin))
            found = opened.rows if stop is None else itertools.islice(opened.rows, stop - start)
            if self._files.is_folder:
                found = self._numbered(file, found, self._files.first_line(part))
            yield opened._replace(rows=found)

    def open_with_digest(self, part: JobPart, start: int) -> AbstractContextManager[OpenedRows]:
        """Like `open`, but verify the skipped rows against the part's digest, and keep the digest up to date."""
        return self.open(part, start, digest=RowDigest(digest_of(part)))

    def check_digest(self, part: JobPart) -> None:
        """Raise InvalidArgument if the rows before the position of a part have changed since its digest was stored."""
        with self.open_with_digest(part, rows_of(part)) as opened:
            next(opened.rows, None)

    def _numbered(self, file: SourceFile, rows: Iterator[Numbered | BadRow], add: int) -> Iterator[Numbered | BadRow]:
        with self._naming(file):
            for row in rows:
                yield row._replace(line=row[0] + add) if isinstance(row, (BadRow, Keyless)) else (row[0] + add, row[1])

    @contextlib.contextmanager
    def _naming(self, file: SourceFile) -> Iterator[None]:
        try:
            yield
        except InvalidArgument as error:
            if not self._files.is_folder:
                raise
            raise InvalidArgument(f"{file.name}: {error}") from None


def _borders(sizes: Sequence[int], least: int) -> list[int]:
    """Group row groups of these `sizes` into parts of at least `least` rows, and return the boundary row numbers.

    The last part may be smaller. An empty file has no part.
    """
    borders = [0]
    total = sum(sizes)
    for end in itertools.accumulate(sizes):
        if end - borders[-1] >= least or (end == total and end > borders[-1]):
            borders.append(end)
    return borders


def _part(number: int, file: SourceFile, rows: int, size_bytes: int, **notes: Any) -> JobPart:
    return JobPart(number, name=file.name, size=rows, notes={"bytes": size_bytes, "stamp": _stamp(file), **notes})


def _stamp(file: SourceFile) -> list[int]:
    # Use microseconds, because machines that share a file may see its modification time with different precision.
    return [file.size_bytes, file.changed_ns // 1000]
