"""Export raw key-value pairs to a file that appears only when it is complete.

The pairs are written to a temporary file beside the target, which is synced and renamed at the end. If the export
fails, the target stays as it was. `-` is standard output, which has no such guarantee.

This module also has `Checkpoint`, the progress file of an import of raw pairs.
"""

import contextlib
import functools
import gzip
import io
import json
import os
import sys
import zipfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO, cast

from pytikv._support.atomic_files import replace_atomically
from pytikv._support.files import copy_mode
from pytikv.errors import InvalidArgument
from pytikv.files.csv_writer import CsvWriter
from pytikv.files.escape import printable
from pytikv.files.formulas import escape_formula, hex_escape_formula
from pytikv.files.row_digest import changed_input
from pytikv.files.template import ENCODED_AS, ENCODERS, EXPIRES
from pytikv.rt.clock import monotonic

Pair = tuple[bytes, bytes]
TimedPair = tuple[bytes, bytes, int]
"""A pair and the Unix time at which it expires (0: never)."""


def dump(
    pairs: Iterable[Pair | TimedPair],
    name: str,
    *,
    with_expiry: bool = False,
    format: str = "csv",
    encoding: str = "escaped",
    csv: CsvWriter | None = None,
    progress: Callable[[int], None] | None = None,
) -> int:
    """Write `pairs` to the file `name`, compressed if it ends in `.gz` or `.zip`. Return their number.

    With `with_expiry`, each pair must be a `TimedPair`, and the file gets the column `EXPIRES`. With an `encoding`
    other than the default, it gets the column `ENCODED_AS`. `csv` formats the lines of a CSV file. `progress` is called
    with the number of written pairs after every 1000.

    Raises InvalidArgument if `encoding` cannot represent a pair, and OSError if the file cannot be written. In both
    cases an existing file stays as it was.
    """
    count = 0
    columns = ["key", "value", EXPIRES] if with_expiry else ["key", "value"]
    label = [] if encoding == "escaped" else [encoding]
    columns += [ENCODED_AS] if label else []
    with _text(name, format) as text:
        line: Callable[[Sequence[str]], str] = functools.partial(_json_line, columns)
        if format == "csv":
            csv = csv or pair_writer(",", encoding)
            line = csv.line
            text.write(csv.header(columns))
        for count, cells in enumerate(_encoded(pairs, ENCODERS[encoding]), 1):
            text.write(line((*cells, *label)))
            if progress is not None and count % 1000 == 0:
                progress(count)
    return count


def pair_writer(delimiter: str, encoding: str, *, spreadsheet: bool = True) -> CsvWriter:
    """Return a CSV writer for raw pairs, which escapes formulas in the way that suits `encoding`."""
    return CsvWriter(
        delimiter, spreadsheet=spreadsheet, mark=hex_escape_formula if encoding == "escaped" else escape_formula
    )


def _encoded(pairs: Iterable[Pair | TimedPair], encode: Callable[[bytes], str]) -> Iterator[Sequence[str]]:
    for number, (key, value, *times) in enumerate(pairs, 1):
        try:
            yield encode(key), encode(value), *(str(expires or "") for expires in times)
        except UnicodeDecodeError:
            raise InvalidArgument(f"pair {number} is not UTF-8 text: use --encoding escaped, hex or base64") from None


def _json_line(columns: Sequence[str], cells: Sequence[str]) -> str:
    members: dict[str, object] = dict(zip(columns, cells, strict=True))
    if expires := members.pop(EXPIRES, None):
        members[EXPIRES] = int(str(expires))
    return json.dumps(members, ensure_ascii=False) + "\n"


class _Terminal(io.RawIOBase):
    """Writes UTF-8 to a terminal, with control characters escaped. A write must not end within a character."""

    def __init__(self, out: BinaryIO, form: str) -> None:
        self._out = out
        self._form = form

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._out.write(printable(bytes(data).decode("utf-8", "backslashreplace"), self._form).encode())
        self._out.flush()
        return len(data)


def standard_output(format: str) -> BinaryIO:
    """Return standard output for an export. Control characters are escaped if it is a terminal."""
    sys.stdout.flush()
    if not sys.stdout.isatty():
        return sys.stdout.buffer
    form = "\\x{:02x}" if format == "csv" else "\\u{:04x}"
    return cast("BinaryIO", _Terminal(sys.stdout.buffer, form))


@contextlib.contextmanager
def _text(name: str, format: str) -> Iterator[io.TextIOBase]:
    """Open the target of an export for writing text. Standard output stays open afterwards."""
    if names_folder(name):
        raise InvalidArgument(f"{name} names a folder: name a file, or - for standard output")
    with contextlib.ExitStack() as stack:
        out: Any = standard_output(format) if name == "-" else stack.enter_context(exported_file(Path(name)))
        if name.lower().endswith(".gz"):
            out = stack.enter_context(gzip.GzipFile(fileobj=out, mode="wb"))
        text = io.TextIOWrapper(out, encoding="utf-8", newline="")
        stack.callback(text.detach)  # this flushes it
        yield text


def names_folder(name: str) -> bool:
    """Return True if a name ends in a slash. `Path` would drop the slash."""
    return name.endswith(("/", os.sep))


def check_target(path: Path) -> None:
    """Raise InvalidArgument if `path` is not a regular file, or is this process's standard output or error."""
    if path.exists() and not path.is_file():
        raise InvalidArgument(f"{path} is not a regular file: name a file, or - for standard output")
    if any(_is_open_as(descriptor, path) for descriptor in (1, 2)):
        raise InvalidArgument(
            f"{path} is the standard output or standard error of this process: name another file, or - for standard "
            "output"
        )


def _is_open_as(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except OSError:
        return False


@contextlib.contextmanager
def exported_file(path: Path) -> Iterator[BinaryIO]:
    """Open a file that atomically replaces `path` when the block ends. For `.zip`, yield the archive's only member.

    An existing file keeps its permissions, and a symbolic link keeps pointing to it.
    """
    check_target(path)
    with replace_atomically(Path(os.path.realpath(path)) if path.is_symlink() else path) as out:
        # There may be no such file yet, and some file systems have no permissions.
        with contextlib.suppress(OSError):
            copy_mode(path, out.name)
        if path.suffix.lower() != ".zip":
            yield out
            return
        with (
            zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as archive,
            archive.open(path.stem, "w", force_zip64=True) as member,
        ):
            yield cast("BinaryIO", member)


# --- checkpoint -------------------------------------------------------------------------------------------------------
# Store the progress of an import of raw pairs in a small file, so that the same command can resume it.
#
# Up to pytikv 0.3.0, the loads of tables had such files too. They still read them; see
# `model.transfer.load.load_ledger`.
#
# The file contains the name of the input and the number of acknowledged rows. It is replaced atomically, at most a few
# times a second, and always *after* the rows were acknowledged. A crash in between can make the next run write some
# rows again, but never skip one. The file is removed when the load is complete.
#
# The input may change between two runs, because that is how a bad row is corrected. So the file also has a checksum of
# the acknowledged rows; see `row_digest`. Without one, as from pytikv 0.6, the input must be unchanged.

_INTERVAL_SECONDS = 0.5
_FORMAT = 1


class Checkpoint:
    """The progress file of an import of raw pairs, stored at `path`.

    `source` identifies the input, so that another import cannot use the file. `file` is the path of the input, whose
    size and modification time show whether it has changed.
    """

    def __init__(self, path: Path, source: str, *, file: str | None = None) -> None:
        self._stamp = _stamp_of(file)
        self._is_stream = file is not None and self._stamp is None and not os.path.isdir(file)
        self.digest: list[int] | None = None
        """The checksum of the acknowledged rows, as read by `load`. The caller must verify the rows that it skips."""
        self._path = path
        self._source = source
        self._store: str | None = None
        self._written_at = 0.0
        self.exists = False
        """Whether `load` has found the file, or `save` has written it."""

    def load(self) -> int:
        """Return the number of rows that an earlier run acknowledged. Raises InvalidArgument."""
        try:
            state = json.loads(self._path.read_bytes())
            source, rows = state["source"], int(state["acknowledged"])
        except FileNotFoundError:
            return 0
        except ValueError, KeyError, TypeError:
            raise InvalidArgument(f"{self._path} is not a progress file of an import: choose another file") from None
        if state.get("format", _FORMAT) != _FORMAT:
            raise InvalidArgument(
                f"{self._path} has format {state['format']}: resume with the version of pytikv that wrote it"
            )
        if source != self._source:
            raise InvalidArgument(
                f"{self._path} belongs to an import of {source}, not {self._source}: choose another file"
            )
        self.exists = True
        self.digest = state.get("digest")
        self._store = state.get("store") if rows else None
        if rows and self.digest is None and (self._is_stream or state.get("stamp", self._stamp) != self._stamp):
            raise changed_input()
        return rows

    def bind(self, store: str) -> None:
        """Record the cluster and keyspace of the import. Raises InvalidArgument if the earlier run used others."""
        if self._store not in (None, store):
            raise InvalidArgument(
                f"{self._path} belongs to an import into another cluster or keyspace, so the rows that it counts would "
                "be missing here: choose another file"
            )
        self._store = store

    def save(self, acknowledged: int, digest: list[int] | None = None, *, now: bool = False) -> None:
        """Store the number of acknowledged rows. Without `now`, do so at most every half second."""
        if not now and monotonic() - self._written_at < _INTERVAL_SECONDS:
            return
        state = {"source": self._source, "acknowledged": acknowledged, "stamp": self._stamp, "format": _FORMAT}
        with replace_atomically(self._path) as out:
            out.write(json.dumps(state | {"digest": digest, "store": self._store}).encode())
        self._written_at, self.exists = monotonic(), True

    def remove(self) -> None:
        """Remove the file, because the load is complete."""
        self._path.unlink(missing_ok=True)


def _stamp_of(file: str | None) -> list[int] | None:
    if file is None or not os.path.isfile(file):
        return None
    found = os.stat(file)
    return [found.st_size, found.st_mtime_ns]
