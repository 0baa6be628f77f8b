"""Build keys and values from the columns of a row.

A *field spec* is the name of a column (``icao``) or a template with columns in braces
(``flight/{carrier}/{flight:04}``). ``{column:0N}`` pads with zeros on the left to N characters, so that numbers sort.
``{{`` and ``}}`` stand for braces. A spec is compiled once per file into a function of a row's fields. Its text is then
converted to bytes by the *encoding* of the file: ``text`` (UTF-8), ``escaped``, ``hex`` or ``base64``.
"""

import base64
import json
import operator
import re
from collections.abc import Callable, Sequence
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.files.csv_layout import join_names
from pytikv.files.escape import escape, unescape

Fields = Sequence[str]
ENCODINGS = ("text", "escaped", "hex", "base64")

_PART = re.compile(r"\{\{|\}\}|\{([^{}:]+)(?::0(\d{1,3}))?\}|[{}%]")
_LITERALS = {"{{": "{", "}}": "}", "%": "%%"}
_quote: Callable[[str], str] = json.encoder.encode_basestring  # usually in C; keeps characters beyond ASCII


def spec_columns(spec: str) -> list[str]:
    """Return the names of the columns in a field spec, in order."""
    if not _is_template(spec):
        return [spec]
    return [match[1] for match in _PART.finditer(spec) if match[1]]


def compile_spec(spec: str, columns: Sequence[str], null: str | None = None) -> Callable[[Fields], str]:
    """Return a function that applies a field spec to the cells of a record with these `columns`.

    That function raises ValueError if a cell that it needs is the null marker `null`. This one raises InvalidArgument
    for an unknown column or an unmatched brace.
    """
    if null is not None:
        return _without_null(spec, columns, null)
    if not _is_template(spec):
        return operator.itemgetter(_index(spec, columns))
    layout, picks = _layout(spec, columns)
    return lambda fields: layout % tuple([fields[index].zfill(width) for index, width in picks])


def _without_null(spec: str, columns: Sequence[str], null: str) -> Callable[[Fields], str]:
    text_of = compile_spec(spec, columns)
    used = [(name, _index(name, columns)) for name in spec_columns(spec)]

    def checked(fields: Fields) -> str:
        for name, index in used:
            if _is_null(fields[index], null):
                raise ValueError(f"column {name!r} is null")
        return text_of(fields)

    return checked


def _is_null(cell: str, null: str | None) -> bool:
    return cell == null and type(cell) is str  # a quoted cell is a `QuotedText`


def _is_template(spec: str) -> bool:
    return "{" in spec or "}" in spec


def _layout(spec: str, columns: Sequence[str]) -> tuple[str, list[tuple[int, int]]]:
    """Translate a template to a %-format string, and the column index and the padding width of each placeholder."""
    picks: list[tuple[int, int]] = []

    def translated(match: re.Match[str]) -> str:
        if match[0] in _LITERALS:
            return _LITERALS[match[0]]
        if not match[1]:
            raise InvalidArgument(
                f"unmatched {match[0]!r} at position {match.start() + 1} of the template {spec!r}: "
                "write {column} or {column:0N}, and {{ or }} for a brace"
            )
        picks.append((_index(match[1], columns), int(match[2] or 0)))
        return "%s"

    return _PART.sub(translated, spec), picks


def _index(name: str, columns: Sequence[str]) -> int:
    try:
        return columns.index(name)
    except ValueError:
        raise InvalidArgument(
            f"no column {name!r}; the columns are: {join_names(columns)}. Select them with --key and --value"
        ) from None


def json_object(columns: Sequence[str], null: str | None = None) -> Callable[[Fields], str]:
    """Return a function that converts the fields of a row to a compact JSON object of strings.

    Fields that are `null` become null. Columns without a name are left out.
    """
    quote = _quote if null is None else lambda cell: "null" if _is_null(cell, null) else _quote(cell)
    layout = "{" + ",".join(_quote(column).replace("%", "%%") + ":%s" for column in columns if column) + "}"
    named = [at for at, column in enumerate(columns) if column]
    width = len(columns)

    def text_of(fields: Fields) -> str:
        return layout % tuple(map(quote, fields if len(named) == width else [fields[at] for at in named]))

    return text_of


DECODERS: dict[str, Callable[[str], bytes]] = {
    "text": lambda text: text.encode("utf-8", "surrogateescape"),
    "escaped": unescape,
    "hex": bytes.fromhex,
    "base64": lambda text: base64.b64decode(text, validate=True),
}
"""The functions that convert text of a file to bytes, by encoding. They raise ValueError for invalid text."""


EXPIRES: Final = "key_expires"
"""The column with the Unix time at which a raw key expires. Files of other programs are unlikely to have this name."""
ENCODED_AS: Final = "key_encoding"
"""The column in which `export` names the encoding of keys and values, unless it is the default."""

ENCODERS: dict[str, Callable[[bytes], str]] = {
    "text": lambda data: data.decode("utf-8"),
    "escaped": escape,
    "hex": bytes.hex,
    "base64": lambda data: base64.b64encode(data).decode("ascii"),
}
"""The reverse of `DECODERS`. ``text`` may raise UnicodeDecodeError."""
