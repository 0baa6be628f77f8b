"""Decode a page of stored JSON values directly with pyarrow's JSON reader, without creating records. No I/O.

That reader is more lenient than the codec, and knows nothing of defaults, old row versions or validators. So a page is
decoded here only if the class runs no code when it is read, every value has the current version, and every JSON member
is in the form that the codec writes. Any other page is left to the codec, which also raises the errors.
"""

import decimal
import json
import threading
import typing
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as _compute
import pyarrow.json as arrow_json

from pytikv._support.dates import datetime
from pytikv.model.formats.arrow.columns import Column, Columns
from pytikv.model.formats.arrow.shapes import INSTANT, scalar_shape, stored_choices
from pytikv.model.formats.conversion.typed_cells import allows_none
from pytikv.model.records.classes import Records
from pytikv.model.records.framing import CODECS
from pytikv.model.records.hints import arms_but_none, member_hints, notes_of, tag_of
from pytikv.model.records.scalars import SCALARS
from pytikv.model.rows.by_key import Rows

# pyarrow creates these functions when it is imported, so type checkers do not know them.
pc: Any = _compute

_BLOCK_BYTES: Final = 256 << 10
"""pyarrow splits a page into blocks of this size, and parses them in parallel."""
_NATIVE: Final = (bool, int, float, str)
_JSON_HEADS: Final = (bytes((CODECS["json"],)), b"")
"""The possible first bytes of a stored JSON value: the codec's tag, or nothing in a table with text keys."""
_YEAR_ONE: Final = (datetime.date.min - datetime.date(1970, 1, 1)).days
_MOMENT: Final = r"[1-8]\d{3}-\d\d-\d\dT[0-2]\d:[0-5]\d:[0-5]\d(\.\d{1,6})?"


class _NeedsCodec(Exception):
    """Raised when a page has a value that pyarrow might read differently than the codec."""


class _Member(NamedTuple):
    """How to read one member of the stored JSON objects: pyarrow parses it, and `finish` checks and converts it."""

    name: str
    parsed_as: Any
    finish: Callable[[Any], Any]
    allows_none: bool
    defaults_to_none: bool


class JsonPages:
    """Decodes pages of stored JSON values to batches with a fixed schema. Immutable."""

    def __init__(self, head: bytes, schema: Any, members: list[_Member], expires: _Member | None) -> None:
        self._head = head
        self._schema = schema
        self._members = members
        self._expires = expires
        parsed = {member.name: member.parsed_as for member in (*members, expires) if member is not None}
        self._options = arrow_json.ParseOptions(
            explicit_schema=pa.schema(parsed), newlines_in_values=False, unexpected_field_behavior="ignore"
        )

    def batch(self, values: Sequence[bytes], now: datetime.datetime | None) -> Any:
        """Return a batch of the rows that have not expired at `now`, or None if the codec must decode the page."""
        try:
            lines = self._lines(values)
            text = lines.buffers()[2][: lines.total_values_length]
            # The reader refuses a line that spans more than two blocks.
            block_bytes = max(_BLOCK_BYTES, pc.max(pc.binary_length(lines)).as_py())
            # Any thread but the main one may belong to pyarrow's pool, and would deadlock waiting for that pool.
            is_main = threading.get_ident() == threading.main_thread().ident
            options = arrow_json.ReadOptions(use_threads=is_main and len(text) > block_bytes, block_size=block_bytes)
            parsed = arrow_json.read_json(pa.BufferReader(text), options, self._options).combine_chunks()
            if parsed.num_rows != len(values):
                return None
            batch = pa.RecordBatch.from_arrays(
                [_array(one, parsed, text) for one in self._members], schema=self._schema
            )
            if self._expires is None:
                return batch
            return batch.filter(
                pc.greater(_array(self._expires, parsed, text), pa.scalar(now, INSTANT)).fill_null(True)
            )
        except _NeedsCodec, pa.ArrowException:
            return None

    def _lines(self, values: Sequence[bytes]) -> Any:
        """Turn stored values into JSON lines, by replacing the header bytes of each with a line break."""
        framed = pa.array(values, pa.large_binary())
        _where_all(framed, pc.starts_with(framed, self._head + b"{"))
        return pc.binary_replace_slice(framed, 0, len(self._head), b"\n")


def _array(member: _Member, parsed: Any, text: Any) -> Any:
    array = parsed.column(member.name).chunk(0)
    if array.null_count and not (
        member.allows_none and (member.defaults_to_none or _are_stored(member, array, bytes(text)))
    ):
        raise _NeedsCodec
    return member.finish(array)


def _are_stored(member: _Member, array: Any, text: bytes) -> bool:
    """Return True if each null in `array` is explicit in `text`. pyarrow also gives null for missing members."""
    null = json.dumps(member.name, ensure_ascii=False).encode() + b":null"
    # Count the explicit nulls. Strings cannot match, since their quotes are escaped, but nested objects could.
    is_flat = text.count(b"{") == len(array)
    return bool(is_flat and text.count(b"," + null) + text.count(b"{" + null) == array.null_count)


def json_pages(rows: Rows[Any], columns: Columns) -> JsonPages | None:
    """Return the fast decoder for these columns of a table, or None if the codec must decode all pages."""
    records, schema = rows.records, rows.schema
    is_whole = columns.read_fields is None
    if rows.codec.head[:1] not in _JSON_HEADS or rows.codec.renamed or rows.codec.is_translated:
        return None
    if not rows.has_exact_fields or _may_refuse(records, is_whole):
        return None
    wanted = list(columns.columns)
    if schema.expires is not None:
        wanted.append(Column(schema.expires, scalar_shape(datetime.datetime, INSTANT)))
    members = [member for column in wanted if column.field in schema.main_fields and (member := _member(rows, column))]
    if len(members) < len(wanted):
        return None
    expires = members.pop() if schema.expires is not None else None
    return JsonPages(rows.codec.head, columns.schema, members, expires)


def _may_refuse(records: Records[Any], is_whole: bool) -> bool:
    """Return True if the codec checks something that pyarrow would not, such as a constraint or a struct's tag.

    `is_whole` says that whole records are read, and not only some fields.
    """
    if any(map(records.constraints_of, records.fields)):
        return True
    has_tag = bool(tag_of(records.cls))
    return is_whole and (has_tag or len(member_hints(records.cls)) > len(records.fields))


def _member(rows: Rows[Any], column: Column) -> _Member | None:
    records = rows.records
    field = records.fields[column.field]
    found = arms_but_none(field.hint)
    if column.shape is None or len(found) != 1 or _is_annotated(field.hint):
        return None
    reading = _reading(found[0], column.shape.type)
    if reading is None:
        return None
    name = records.wire_names.get(field.name, field.name)
    # With field groups, a missing member may be stored in the group to which its field once belonged.
    defaults_to_none = not rows.schema.groups and field.constant == (None,)
    return _Member(name, *reading, allows_none(field), defaults_to_none)


def _is_annotated(hint: Any) -> bool:
    return any(True for _ in notes_of(hint))


def _reading(arm: Any, kind: Any) -> tuple[Any, Callable[[Any], Any]] | None:
    """Return the Arrow type in which to parse values of the Python type `arm`, and a function that casts to `kind`.

    That function also validates the values. Return None if only the codec can read the type.
    """
    if arm in _NATIVE and not pa.types.is_decimal(kind):
        return kind, _valid
    if choices := stored_choices(arm):
        if any(type(one) is int and abs(one) >= 2**63 for one in choices):
            return None
        known = pa.array(choices, kind)
        return kind, lambda array: _where_all(array, pc.is_in(array.drop_null(), known))
    if typing.get_origin(arm) is list and typing.get_args(arm)[0] in _NATIVE:
        return kind, _valid_lists
    if arm is datetime.date:
        return pa.string(), _dates
    pattern = _pattern(arm, kind)
    if pattern is None:
        return None
    return pa.string(), lambda array: _where_all(array, pc.match_substring_regex(array, f"^{pattern}$")).cast(kind)


def _pattern(arm: Any, kind: Any) -> str | None:
    """For a type that is stored as a string, return a regex of the strings that Arrow and the codec parse alike."""
    if arm is datetime.datetime:
        return _MOMENT + (r"(Z|[+-][01]\d:[0-5]\d)" if kind.tz else "")
    if arm is decimal.Decimal and kind.precision > kind.scale >= 0:
        return rf"-?\d{{1,{kind.precision - kind.scale}}}" + (rf"(\.\d{{1,{kind.scale}}})?" if kind.scale else "")
    return next((scalar.pattern for scalar in SCALARS if arm is scalar.cls), None)


def _where_all(array: Any, marks: Any) -> Any:
    if marks.false_count:
        raise _NeedsCodec
    return array


def _valid(array: Any) -> Any:
    # Older versions of the reader accept NaN and bytes that are not UTF-8.
    if pa.types.is_string(array.type):
        array.validate(full=True)
    if pa.types.is_floating(array.type):
        return _where_all(array, pc.is_finite(array))
    return array


def _dates(array: Any) -> Any:
    # Arrow accepts only YYYY-MM-DD, but allows the year 0, which Python does not.
    dates = array.cast(pa.date32())
    return _where_all(dates, pc.greater_equal(dates.view(pa.int32()), _YEAR_ONE))


def _valid_lists(array: Any) -> Any:
    if _valid(array.values).null_count:
        raise _NeedsCodec
    return array
