"""Read Arrow streams, data frames and Parquet files as columns of Python values, one chunk at a time.

A value that Python cannot hold, such as a time with nanoseconds, becomes `Unreadable`. It is never rounded.
"""

import collections
import contextlib
import datetime
import decimal
import functools
import itertools
import sys
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from pytikv.errors import ConfigError, InvalidArgument
from pytikv.files.cells import Unreadable
from pytikv.files.csv_layout import join_names, refuse_duplicate_columns
from pytikv.files.csv_rows import FILE_NULLS, BadRow
from pytikv.model.formats.conversion.columns import Numbered, RowReader
from pytikv.model.formats.conversion.record_converter import AS_JSON, RecordConverter
from pytikv.model.formats.conversion.typed_cells import typed_reader
from pytikv.model.formats.sources.folders import Partitions, SourceFile
from pytikv.model.records.scalars import DECIMAL_DIGITS
from pytikv.observe.redaction import with_values

_CHUNK_ROWS: Final = 1024
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_EPOCHS: Final = {None: _EPOCH.replace(tzinfo=None), "UTC": _EPOCH, "+00:00": _EPOCH}
_UNITS: Final = {
    unit: datetime.timedelta(microseconds=count) for unit, count in (("s", 10**6), ("ms", 1000), ("us", 1))
}
_BUFFER_BYTES: Final = 1 << 20
_NANOSECONDS: Final = "Python's times have no nanoseconds: round the column to microseconds"
_PERIOD: Final = "pandas.period"
"""The name of pandas' extension type for periods. Until pandas registers it, it appears only in field metadata."""
_BEYOND_ARROW: Final = ("UHUGEINT", "BIGNUM", "VARINT", "BIT", "TIME WITH TIME ZONE", "Int128", "UInt128")
"""Types of DuckDB and Polars that lose a sign or an offset in an Arrow stream, or cannot be read from one."""
_EXACT: Final = decimal.Context(prec=DECIMAL_DIGITS[0])

Columns = dict[int, list[Any]]
"""One chunk of a frame: the values of each column, by the index of the column."""


class Frame(NamedTuple):
    """An open data frame, Arrow stream or Parquet file.

    Attributes:
        names: The column names.
        read: Takes the indexes of the wanted columns, and yields their values in chunks.
        rows: The number of rows, or None if it is unknown.
    """

    names: Sequence[str]
    read: Callable[[Sequence[int]], Iterator[Columns]]
    rows: int | None = None
    groups: Sequence[int] = ()
    """The number of rows in each row group of a Parquet file."""


def require_pyarrow(what: str) -> Any:
    """Import pyarrow and return it. Raises ConfigError if it is not installed."""
    try:
        import pyarrow
    except ImportError:
        raise ConfigError(f'{what} need pyarrow: run pip install "pytikv[arrow]"') from None
    return pyarrow


def _is_a(found: Any, module: str, name: str) -> bool:
    return module in sys.modules and isinstance(found, getattr(sys.modules[module], name, ()))


def is_frame(rows: Any) -> bool:
    """Return True if an object is a data frame or offers an Arrow stream."""
    kinds = (("pandas", "DataFrame"), ("polars", "LazyFrame"), ("dask.dataframe", "DataFrame"))
    return hasattr(rows, "__arrow_c_stream__") or any(_is_a(rows, *kind) for kind in kinds)


@contextlib.contextmanager
def open_frame(rows: Any) -> Iterator[Frame]:
    """Open a data frame or an Arrow stream. Raises InvalidArgument, also while it is read."""
    pa = require_pyarrow("data frames and Arrow streams")
    if _is_a(rows, "pandas", "DataFrame"):
        yield _of_pandas(rows, [rows])
    elif _is_a(rows, "dask.dataframe", "DataFrame"):
        yield _of_pandas(rows, (part.compute() for part in rows.partitions))
    else:
        with _refusing("the Arrow stream"):
            reader = pa.RecordBatchReader.from_stream(_exact_stream(rows))
        with reader:
            yield _of_batches(reader.schema, lambda _: zip(reader, itertools.repeat(None)), "the Arrow stream", None)


def _exact_stream(rows: Any) -> Any:
    """Cast the columns of Polars or DuckDB that Arrow cannot represent exactly to strings.

    Return other input as it is.
    """
    if _is_a(rows, "polars", "LazyFrame") or _is_a(rows, "polars", "DataFrame"):
        names = [name for name, kind in rows.collect_schema().items() if str(kind) in _BEYOND_ARROW]
        return rows.lazy().cast(dict.fromkeys(names, sys.modules["polars"].String)).collect()
    if _is_a(rows, "duckdb", "DuckDBPyRelation"):
        names = [name for name, kind in zip(rows.columns, rows.types, strict=True) if str(kind) in _BEYOND_ARROW]
        casts = ", ".join('"{0}"::varchar as "{0}"'.format(name.replace('"', '""')) for name in names)
        return rows.project(f"* replace ({casts})") if names else rows
    return rows


@contextlib.contextmanager
def open_parquet(name: str, start: int = 0, stop: int | None = None) -> Iterator[Frame]:
    """Open a Parquet file for its rows from `start` to before `stop`. Raises InvalidArgument, OSError.

    Only the columns and the row groups that are used are read.
    """
    require_pyarrow("Parquet files")
    from pyarrow import parquet

    what = f"the Parquet file {name}"
    options: Any = {"buffer_size": _BUFFER_BYTES, "pre_buffer": False, "page_checksum_verification": True}
    with Path(name).open("rb") as raw:
        with _refusing(what):
            # Open the file twice, because the INT96 timestamps of Spark and Hive must be read in both units. In
            # microseconds they lose their last digits, and in nanoseconds they overflow after the year 2262.
            file, fine = (
                parquet.ParquetFile(raw, coerce_int96_timestamp_unit=unit, **options) for unit in ("us", "ns")
            )
            schema = file.schema_arrow
            has_int96 = schema.types != fine.schema_arrow.types
            groups = [file.metadata.row_group(number).num_rows for number in range(file.num_row_groups)]

        def batches(names: list[str]) -> Iterator[tuple[Any, Any]]:
            found, again = (_between(one, groups, names, start, stop) for one in (file, fine))
            return zip(found, again if has_int96 else itertools.repeat(None), strict=False)

        yield _of_batches(schema, batches, what, file.metadata.num_rows, start)._replace(groups=groups)


def _between(file: Any, groups: Sequence[int], names: list[str], start: int, stop: int | None) -> Iterator[Any]:
    """Yield the batches of a Parquet file that have the rows from `start` to before `stop`, and no others."""
    firsts = list(itertools.accumulate(groups, initial=0))
    end = firsts[-1] if stop is None else stop
    used = [number for number in range(len(groups)) if firsts[number] < end and firsts[number + 1] > start]
    if not used:
        return
    first = firsts[used[0]]
    for batch in file.iter_batches(_CHUNK_ROWS, row_groups=used, columns=names, use_threads=False):
        if first >= end:
            return
        if first + batch.num_rows > start:
            yield batch[max(start - first, 0) : end - first]
        first += batch.num_rows


@contextlib.contextmanager
def _refusing(what: str) -> Iterator[None]:
    import pyarrow as pa

    try:
        yield
    except (pa.ArrowException, OSError) as error:
        raise InvalidArgument(f"{what} cannot be read: {str(error).strip()}") from error


# --- Arrow ------------------------------------------------------------------------------------------------------------


def _of_batches(
    schema: Any, batches: Callable[[list[str]], Iterable[Any]], what: str, rows: int | None, first: int = 0
) -> Frame:
    """Wrap a sequence of Arrow batches as a `Frame`.

    Args:
        batches: Takes column names, and yields pairs: a batch, and the same batch with its INT96 timestamps in
            nanoseconds, or None if there are none.
        what: Names the source in error messages.
        first: The number of rows in the source before the first batch.
    """
    names, index = schema.names, _range_index(schema, rows)

    def read(used: Sequence[int]) -> Iterator[Columns]:
        stored = [at for at in used if at < len(names)]
        done = first
        with _refusing(what):
            for batch, fine in batches([names[at] for at in stored]):
                for start in range(0, batch.num_rows, _CHUNK_ROWS):
                    chunk = batch.slice(start, _CHUNK_ROWS)
                    found = {at: _column(chunk, schema.field(at), fine and fine[start:]) for at in stored}
                    if index is not None and len(names) in used:
                        found[len(names)] = list(index[1][done : done + chunk.num_rows])
                    done += chunk.num_rows
                    yield found

    return Frame(names if index is None else [*names, index[0]], read, rows)


def _column(chunk: Any, field: Any, fine: Any) -> list[Any]:
    """Return the Python values of one column of `chunk`.

    `fine`, if given, begins with the same rows, but has INT96 timestamps in nanoseconds. A timestamp that differs
    between the two has sub-microsecond digits, and becomes `Unreadable`.
    """
    array = chunk.column(field.name)
    if (field.metadata or {}).get(b"ARROW:extension:name") == _PERIOD.encode():
        return _periods(array)
    values = arrow_values(array)
    if fine and (nanos := fine.column(field.name)[: len(array)]).type != array.type:
        # This cast overflows in the same way as the Parquet reader, so any difference is due to nanoseconds.
        widened = array.cast(nanos.type, safe=False)
        for at in range(0 if widened.equals(nanos) else len(values)):
            if not widened[at].equals(nanos[at]):
                values[at] = Unreadable("this INT96 time", _NANOSECONDS)
    return values


def _periods(array: Any) -> list[Any]:
    refused = Unreadable(
        "this period", "pandas stores a period as a plain number: convert the periods to dates or strings first"
    )
    return [None if count is None else refused for count in array.to_pylist()]


def _range_index(schema: Any, rows: int | None) -> tuple[str, range] | None:
    """Return the name and the values of a named pandas RangeIndex, which is saved only as metadata, or None."""
    for one in (schema.pandas_metadata or {}).get("index_columns", ()):
        if isinstance(one, dict) and one.get("kind") == "range" and one["name"] not in (None, *schema.names):
            numbers = range(one["start"], one["stop"], one["step"])
            # A slice of a table keeps the metadata of the whole table, so ignore an index of the wrong length.
            return (str(one["name"]), numbers) if len(numbers) == rows else None
    return None


def arrow_values(array: Any) -> list[Any]:
    """Convert an Arrow array to Python values. Maps become dicts, and values that Python cannot hold `Unreadable`."""
    import pyarrow as pa

    if pa.types.is_dictionary(array.type):
        return _decoded(array)
    if getattr(array.type, "extension_name", None) == _PERIOD:
        return _periods(array)
    try:
        if any(name in str(array.type) for name in ("time32[", "time64[", "date64[")):
            # pyarrow would silently turn 24:00 into 00:00, and cut the time off a date. Validate a copy, because a
            # slice shares its child arrays with other rows.
            pa.concat_arrays([array]).validate(full=True)
        wanted = _in_microseconds(array.type)
        values = _python_values(array if wanted == array.type else array.cast(wanted))
        if "map<" in str(wanted):
            values = [_with_dicts(value, wanted) for value in values]
        if pa.types.is_interval(array.type):
            return list(map(_duration, values))
    except (pa.ArrowException, ValueError, OverflowError, TypeError) as error:
        if len(array) > 1:
            return arrow_values(array[: len(array) // 2]) + arrow_values(array[len(array) // 2 :])
        reason = _NANOSECONDS if "would lose data" in str(error) else f"Python cannot hold it: {error}"
        return [Unreadable(f"this {array.type}", reason)]
    if array.type == pa.decimal128(*DECIMAL_DIGITS):
        return [value if value is None else _without_padding(value) for value in values]
    return values


def _python_values(array: Any) -> list[Any]:
    """Like `array.to_pylist()`, but much faster for timestamps. Those in UTC get `datetime.UTC` as their zone."""
    import pyarrow as pa

    if not pa.types.is_timestamp(array.type) or array.type.tz not in _EPOCHS:
        values: list[Any] = array.to_pylist()
        return values
    epoch, unit = _EPOCHS[array.type.tz], _UNITS[array.type.unit]
    return [None if count is None else epoch + unit * count for count in array.view(pa.int64()).to_pylist()]


def _with_dicts(value: Any, kind: Any) -> Any:
    """Convert the maps within a value from lists of pairs to dicts. pyarrow 20's option for this misses nested maps."""
    if value is None:
        return None
    if hasattr(kind, "item_field"):
        if len(found := {key: _with_dicts(item, kind.item_type) for key, item in value}) < len(value):
            raise ValueError("an Arrow map contains a duplicate key")
        return found
    if hasattr(kind, "value_field"):
        return [_with_dicts(item, kind.value_type) for item in value]
    if type(value) is dict:
        return {one.name: _with_dicts(value[one.name], one.type) for one in kind}
    return value


def _decoded(array: Any) -> list[Any]:
    import pyarrow as pa

    # pyarrow's `take` does not support string views, which Polars uses for categories.
    is_view = pa.types.is_string_view(array.dictionary.type)
    return arrow_values((array.dictionary.cast(pa.large_string()) if is_view else array.dictionary).take(array.indices))


def _in_microseconds(kind: Any) -> Any:
    """Return a type in which microseconds replace nanoseconds, at any depth."""
    import pyarrow as pa

    def inner(field: Any) -> Any:
        return field.with_type(_in_microseconds(field.type))

    if "[ns" not in str(kind):
        return kind
    if pa.types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz)
    if pa.types.is_temporal(kind):
        return pa.time64("us") if pa.types.is_time(kind) else pa.duration("us")
    if pa.types.is_struct(kind):
        return pa.struct(map(inner, kind))
    if pa.types.is_map(kind):
        return pa.map_(inner(kind.key_field), inner(kind.item_field))
    if hasattr(kind, "value_field"):
        return pa.large_list(inner(kind.value_field))
    return kind


def _without_padding(value: decimal.Decimal) -> decimal.Decimal:
    if value == int(value):
        return decimal.Decimal(int(value))
    return value.normalize(_EXACT)


def _duration(value: Any) -> Any:
    """Convert an Arrow interval, as DuckDB produces it, to a timedelta, or to `Unreadable` if that is inexact."""
    if value is None:
        return None
    if value.months or value.nanoseconds % 1000:
        return Unreadable("this interval", "months have no fixed length" if value.months else _NANOSECONDS)
    return datetime.timedelta(days=value.days, microseconds=value.nanoseconds // 1000)


# --- pandas -----------------------------------------------------------------------------------------------------------


def _of_pandas(whole: Any, parts: Iterable[Any]) -> Frame:
    """Wrap a pandas or Dask frame as a `Frame`. Named index levels become columns.

    `whole` gives the column names, and `parts` yields the pandas frames with the rows.
    """
    levels = getattr(whole.index, "names", None) or [whole.index.name]
    named = [name for name in levels if name is not None and name not in whole.columns]
    width = len(whole.columns)

    def column(chunk: Any, at: int) -> Any:
        if at < width:
            return chunk.iloc[:, at]
        return chunk.index.get_level_values(named[at - width])

    def read(used: Sequence[int]) -> Iterator[Columns]:
        for part in parts:
            for start in range(0, len(part), _CHUNK_ROWS):
                chunk = part.iloc[start : start + _CHUNK_ROWS]
                yield {at: _series_values(column(chunk, at)) for at in used}

    return Frame([str(name) for name in (*whole.columns, *named)], read)


def _series_values(series: Any) -> list[Any]:
    """Return the values of a series. NaN, NaT and NA become None."""
    import pyarrow as pa

    # Object columns bypass Arrow, which would coerce them to one type: 1 to 1.0, or a missing dict key to null.
    if series.dtype != object:
        with contextlib.suppress(pa.ArrowException):
            array = pa.array(series, from_pandas=True)
            return arrow_values(array.combine_chunks() if isinstance(array, pa.ChunkedArray) else array)
    return [None if is_null else _of_object(value) for value, is_null in zip(series, series.isna(), strict=True)]


def _of_object(value: Any) -> Any:
    if _is_a(value, "pandas", "Timestamp"):
        return Unreadable("this time", _NANOSECONDS) if value.nanosecond else value.to_pydatetime()
    if _is_a(value, "pandas", "Timedelta"):
        return Unreadable("this duration", _NANOSECONDS) if value.nanoseconds else value.to_pytimedelta()
    if _is_a(value, "numpy", "ndarray") or _is_a(value, "numpy", "generic"):
        if value.dtype.kind not in "mM":
            return value.tolist()
        import pyarrow as pa

        times = arrow_values(pa.array(value.reshape(-1)))
        return next((one for one in times if isinstance(one, Unreadable)), times if value.ndim else times[0])
    return value


# --- frame rows -------------------------------------------------------------------------------------------------------
# Convert the columns of data frames, Arrow streams and Parquet files to records.


def frame_reader(
    converter: RecordConverter[Any], names: Sequence[str], constants: Sequence[str] = ()
) -> RowReader[Any]:
    """Return a reader for rows with the frame's columns `names`, followed by the partition columns `constants`.

    Raises InvalidArgument if a required column is missing, or if a column occurs twice.
    """
    wanted = converter.wanted
    columns = wanted.header_of([*names, *constants])
    refuse_duplicate_columns([*names, *constants], columns)
    counts = collections.Counter(columns)
    if twice := [name for name in wanted.known if counts[name] > 1]:
        raise InvalidArgument(f"the source has the column {twice[0]!r} twice")
    converter.note_respelled([*names, *constants], columns)
    converter.note_ignored(columns)
    if missing := [name for name in wanted.required if name not in counts and name + AS_JSON not in counts]:
        raise InvalidArgument(
            f"table {converter.records.table!r} needs the column {missing[0]!r}, "
            f"but the columns are {join_names(columns)}"
        )
    # Partition folder names are written by tools, and always use a decimal point.
    of_folders = dict.fromkeys(columns[len(names) :], converter.given._replace(decimal="."))
    forms = dict.fromkeys(columns, converter.given) | of_folders
    # Frames have real nulls, so a string means None only if the user has passed it as `null`.
    return typed_reader(converter, columns, forms, has_null_texts=converter.nulls is not FILE_NULLS)


def frame_rows(
    frame: Frame, reader: RowReader[Any], constants: Collection[Any] = (), done: int = 0, skip: int = 0
) -> Iterator[Numbered | BadRow]:
    """Yield the records of a frame, except the first `skip`. Its rows are numbered from `done + 1`.

    `constants` has the values of the partition columns, which are appended to each row.
    """
    width = len(frame.names)
    # Read at least one column even if no field needs it, because it determines the number of rows.
    for values in frame.read([column.at for column in reader.columns if column.at < width] or [0]):
        columns = [values.get(at, itertools.repeat(None)) for at in range(width)]
        rows = list(zip(*columns, *map(itertools.repeat, constants), strict=False))
        if len(rows) > skip:
            yield from reader.numbered(range(done + skip + 1, done + len(rows) + 1), rows[skip:])
        done, skip = done + len(rows), max(skip - len(rows), 0)


class ParquetRows:
    """Reads Parquet files as records. Raises InvalidArgument, OSError.

    `above` has the partition columns in the path to the loaded folder. A column in a file takes precedence over a
    partition column. With `names_files`, error messages name the file, which is useful if there are several.
    """

    def __init__(self, converter: RecordConverter[Any], above: Partitions, *, names_files: bool) -> None:
        self._converter = converter
        self._reader = functools.cache(functools.partial(frame_reader, converter))
        self._names_files = names_files
        self._wanted = converter.wanted
        self._above = {name: text for name, text in above.items() if self._column(name) in self._wanted.known}
        self._differing: set[str] = set()
        self.done = 0
        """The number of rows, from the start of the latest file, that have been read or skipped."""

    def _column(self, name: str) -> str:
        return self._wanted.columns_of([name])[0]

    def check(self, files: Sequence[SourceFile]) -> list[Sequence[int]]:
        """Validate the columns of all files before any row is loaded. Return the row group sizes of each file."""
        first_with: dict[frozenset[str], str] = {}
        groups = []
        for file in files:
            with open_parquet(str(file.path)) as frame:
                constants, _ = self._partitions(file, frame)
            try:
                self._reader(tuple(frame.names), tuple(constants))
            except InvalidArgument as error:
                if not self._names_files:
                    raise
                raise InvalidArgument(f"{file.name}: {error}") from None
            groups.append(frame.groups)
            if frame.rows:
                first_with.setdefault(frozenset(self._wanted.header_of([*frame.names, *constants])), file.name)
            for name, text in constants.items():
                if name not in file.partitions:
                    note = f"column {name!r} is {text!r} in all rows, from the name of their folder"
                    self._converter.note(with_values(note, repr(text)))
        given = frozenset[str]().union(*first_with)
        if given:
            self._converter.note_missing(given)
        for column in filter(given.__contains__, self._wanted.known):
            if lacking := [name for columns, name in first_with.items() if column not in columns]:
                self._converter.note(f"column {column!r} gets its default in files that lack it, such as {lacking[0]}")
        return groups

    def _partitions(self, file: SourceFile, frame: Frame) -> tuple[Partitions, Partitions]:
        """Split a file's partition columns into those that the file lacks, and those that it also stores (by field)."""
        stored = self._wanted.columns_of(frame.names)
        innermost = {self._column(name): (name, text) for name, text in (self._above | file.partitions).items()}
        constants = dict(pair for column, pair in innermost.items() if column not in stored)
        fields = self._converter.records.fields
        return constants, {name: text for name, (_, text) in innermost.items() if name in stored and name in fields}

    def rows(
        self, file: SourceFile, before: int = 0, start: int = 0, stop: int | None = None
    ) -> Generator[Numbered | BadRow]:
        """Yield the records of a file from `start` to before `stop`. `before` is added to their numbers."""
        self.done = start
        with open_parquet(str(file.path), start, stop) as frame:
            constants, in_both = self._partitions(file, frame)
            expected = self._values(in_both)
            reader = self._reader(tuple(frame.names), tuple(constants))
            for row in frame_rows(frame, reader, constants.values(), before + start):
                self.done += 1
                if not isinstance(row, BadRow):
                    if expected:
                        self._compare(row[1], expected, file)
                elif self._names_files:
                    row = BadRow(row.line, f"row {self.done} of {file.name}: {row.reason}")
                yield row

    def _values(self, partitions: Partitions) -> dict[str, Any]:
        """Parse partition values for comparison with records.

        An invalid one stays a string, so it equals no field value.
        """
        values = {name: text for name, text in partitions.items() if text is not None}
        for name, text in values.items():
            with contextlib.suppress(InvalidArgument):
                values[name] = self._converter.value(name, text) if text else text
        return values

    def _compare(self, record: Any, expected: Mapping[str, Any], file: SourceFile) -> None:
        for name, value in expected.items():
            if name not in self._differing and self._converter.records.get(record, name) != value:
                self._differing.add(name)
                self._converter.note(
                    f"column {name!r} of {file.name} differs from the name of its folder: the value in the file is "
                    "loaded"
                )
