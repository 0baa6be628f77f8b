"""Find the cells of a sheet that python-calamine misreads, and what they hold.

* An error such as `#DIV/0!`, or a formula without a saved result, comes as an empty cell. A load would take that for
  None or for the default of a field.
* In `.xlsx` and `.xls`, a date before 1900 is a negative number, and comes as a time of day.
* In `.ods`, a duration that is no time of day comes as a text, and a calculated 08:50 as 08:49:59.999999.
"""

from __future__ import annotations

import datetime
import functools
import itertools
import posixpath
import re
import struct
import zipfile
from collections.abc import Iterator, Sequence
from typing import IO, Any, BinaryIO, Final
from xml.etree import ElementTree

from pytikv.transfer.cells import Unreadable

__all__ = ["Corrections"]

_Found = Iterator[tuple[int, int, object]]
"""The row, the column and the value of cells. Rows and columns count from 0."""

_TOO_EARLY: Final = Unreadable(
    "this date", "a date before 1900 (or 1904) cannot be read: store it as text, or save the workbook as .ods"
)
"""Stands for any number up to -1. Only calamine knows whether its cell has the format of a date."""
_PIECE_BYTES: Final = 1 << 20


class Corrections:
    """The misread cells of a sheet that calamine has read from `file`. A damaged file may raise any Exception."""

    def __init__(self, file: BinaryIO, format: str, sheet: Any) -> None:
        self._rows: dict[int, list[tuple[int, object]]] = {}
        for row, column, held in {"xlsx": _of_xlsx, "ods": _of_ods, "xls": _of_xls}[format](file, sheet):
            self._rows.setdefault(row, []).append((column, held))

    def apply(self, row: int, first_column: int, cells: list[Any]) -> None:
        """Correct the cells of a row, which begin at `first_column`."""
        for column, held in self._rows.get(row, ()):
            at = column - first_column
            if 0 <= at < len(cells) and (held is not _TOO_EARLY or type(cells[at]) is datetime.time):
                cells[at] = held


def _error(text: str | None) -> Unreadable:
    return Unreadable(text or "an error", "the cell has no valid value: correct or clear it")


def _has(archive: zipfile.ZipFile, member: str, sign: re.Pattern[bytes]) -> bool:
    """Search the bytes of a member, which is much faster than parsing them. This also verifies its checksum."""
    tail = b""
    with archive.open(member) as data:
        while piece := data.read(_PIECE_BYTES):
            if sign.search(tail + piece):
                return True
            tail = piece[-64:]
    return False


def _local(name: str) -> str:
    return name.rpartition("}")[2]


def _attributes(element: ElementTree.Element) -> dict[str, str]:
    return {_local(name): value for name, value in element.items()}


# --- xlsx (ECMA-376) --------------------------------------------------------------------------------------------------

_XLSX_SIGN: Final = re.compile(rb"""t=["']e["']|<(?:\w+:)?f[ >/]""")
_XLSX_SIGN_WITH_TIMES: Final = re.compile(_XLSX_SIGN.pattern + rb"|v>-")
_XLSX_EMPTY: Final = re.compile(rb'<c r="\w+" s="\d+"(?: t="n")? ?/>(?=<c r=|</row>)')
"""A cell with nothing but a format, unless the next cell names no column and so depends on this one."""


class _WithoutEmptyCells:
    """Reads the XML of a sheet. A formatted range may have millions of empty cells, which are slow to parse."""

    def __init__(self, data: IO[bytes]) -> None:
        self._data = data

    def read(self, size: int = -1) -> bytes:
        return _XLSX_EMPTY.sub(b"", self._data.read(size))


def _of_xlsx(file: BinaryIO, sheet: Any) -> _Found:
    has_times = any(datetime.time in map(type, row) for row in sheet.iter_rows())
    with zipfile.ZipFile(file) as archive:
        member = _sheet_member(archive, sheet.name)
        if not _has(archive, member, _XLSX_SIGN_WITH_TIMES if has_times else _XLSX_SIGN):
            return
        with archive.open(member) as data:
            row = 0
            for _, element in ElementTree.iterparse(_WithoutEmptyCells(data)):
                if _local(element.tag) == "row":
                    row = int(element.get("r", row + 1))
                    yield from ((row - 1, column, held) for column, held in _of_xlsx_row(element))
                    element.clear()


def _sheet_member(archive: zipfile.ZipFile, sheet: str) -> str:
    def listed(member: str) -> list[dict[str, str]]:
        return list(map(_attributes, ElementTree.fromstring(archive.read(member)).iter()))

    link = next(one["id"] for one in listed("xl/workbook.xml") if "sheetId" in one and one.get("name") == sheet)
    target = next(one["Target"] for one in listed("xl/_rels/workbook.xml.rels") if one.get("Id") == link)
    return posixpath.normpath(posixpath.join("/xl", target)).lstrip("/")


def _of_xlsx_row(row: ElementTree.Element) -> Iterator[tuple[int, object]]:
    column = 0
    for cell in row:
        column = _column_of(cell.get("r", "").rstrip("0123456789")) or column + 1
        parts = {_local(part.tag): part.text for part in cell}
        kind, value = cell.get("t", "n"), parts.get("v")
        if kind == "e":
            yield column - 1, _error(value)
        elif kind == "n" and not value and "f" in parts:
            yield column - 1, _error("a formula without a result")
        elif kind == "n" and value and value[0] == "-" and float(value) <= -1:
            yield column - 1, _TOO_EARLY


@functools.lru_cache(1024)
def _column_of(letters: str) -> int:
    return sum((ord(one) - 64) * 26**at for at, one in enumerate(reversed(letters)))


# --- ods --------------------------------------------------------------------------------------------------------------

_ODD_TIME: Final = r"-PT|PT(?:2[4-9]|[3-9]\d|\d{3,})H|PT\d+H\d+M\d+\.\d{7}"
"""The start of a time that is negative, has 24 hours or more, or has the digits of a rounding error."""
_TIME: Final = re.compile(rf"(?={_ODD_TIME})(-?)PT(\d+)H(\d+)M(\d+(?:\.\d+)?)S")
_ODS_SIGN: Final = re.compile(rf"""value-type=["']error|time-value=["'](?:{_ODD_TIME})""".encode())
"""OpenDocument has no type for errors. LibreOffice marks them with `calcext:value-type`."""


def _of_ods(file: BinaryIO, sheet: Any) -> _Found:
    with zipfile.ZipFile(file) as archive:
        if not _has(archive, "content.xml", _ODS_SIGN):
            return
        with archive.open("content.xml") as data:
            name, row = "", 0
            for event, element in ElementTree.iterparse(data, ("start", "end")):
                if (event, _local(element.tag)) == ("start", "table"):
                    name, row = _attributes(element).get("name", ""), 0
                elif (event, _local(element.tag)) == ("end", "table-row"):
                    rows = range(row, row + int(_attributes(element).get("number-rows-repeated", 1)))
                    for column, held in _of_ods_row(element) if name == sheet.name else ():
                        yield from ((one, column, held) for one in rows)
                    row = rows.stop
                    element.clear()


def _of_ods_row(row: ElementTree.Element) -> Iterator[tuple[int, object]]:
    column = 0
    for cell in row:
        attributes = _attributes(cell)
        columns = range(column, column + int(attributes.get("number-columns-repeated", 1)))
        if any(_local(name) == "value-type" and value == "error" for name, value in cell.items()):
            yield from zip(columns, itertools.repeat(_error("".join(cell.itertext()).strip())))
        elif match := _TIME.fullmatch(attributes.get("time-value", "")):
            yield from zip(columns, itertools.repeat(_ods_time(*match.groups())))
        column = columns.stop


def _ods_time(sign: str, hours: str, minutes: str, seconds: str) -> datetime.time | datetime.timedelta:
    size = datetime.timedelta(hours=int(hours), minutes=int(minutes), seconds=round(float(seconds), 3))
    if sign:
        return -size
    return size if size.days else (datetime.datetime.min + size).time()


# --- xls (MS-XLS, in a compound file of MS-CFB) -----------------------------------------------------------------------

_BOUND_SHEET, _BOOL_ERR, _FORMULA, _END = 0x85, 0x205, 0x06, 0x0A
_NUMBER, _RK, _MUL_RK = 0x203, 0x27E, 0xBD
_XLS_ERRORS: Final = {0: "#NULL!", 7: "#DIV/0!", 15: "#VALUE!", 23: "#REF!", 29: "#NAME?", 36: "#NUM!", 42: "#N/A"}
_LAST_SECTOR: Final = 0xFFFFFFFA


def _of_xls(file: BinaryIO, sheet: Any) -> _Found:
    file.seek(0)
    stream = _workbook_stream(file.read())
    for kind, body in _records(stream, 0):
        if kind == _BOUND_SHEET and body[8:].decode("utf-16-le" if body[7] & 1 else "latin-1", "replace") == sheet.name:
            yield from _of_xls_sheet(stream, int.from_bytes(body[:4], "little"))


def _of_xls_sheet(stream: bytes, start: int) -> _Found:
    for kind, body in _records(stream, start):
        is_result = kind == _FORMULA and body[6] == 2 and body[12:14] == b"\xff\xff"
        if is_result or (kind == _BOOL_ERR and body[7]):
            row, column = struct.unpack_from("<HH", body)
            yield row, column, _error(_XLS_ERRORS.get(body[8 if is_result else 6]))
        for at, number in enumerate(_xls_numbers(kind, body)):
            if number <= -1:
                row, column = struct.unpack_from("<HH", body)
                yield row, column + at, _TOO_EARLY


def _xls_numbers(kind: int, body: bytes) -> Sequence[float]:
    """Return the numbers in a record, one for each of its cells. A formula with a non-numeric result gives NaN."""
    if kind in (_NUMBER, _FORMULA):
        return struct.unpack_from("<d", body, 6)
    if kind in (_RK, _MUL_RK):
        return [_rk_number(*struct.unpack_from("<i", body, at)) for at in range(6, len(body) - 3, 6)]
    return ()


def _rk_number(bits: int) -> float:
    """Decode an integer or the upper 30 bits of a float. The two lowest bits say which, and if it is hundredths."""
    number: float = bits >> 2 if bits & 2 else struct.unpack("<d", struct.pack("<4xi", bits & ~3))[0]
    return number / 100 if bits & 1 else number


def _records(stream: bytes, at: int) -> Iterator[tuple[int, bytes]]:
    """Yield the types and bodies of records, up to the end of the substream."""
    while at + 4 <= len(stream):
        kind, size = struct.unpack_from("<HH", stream, at)
        if kind == _END:
            return
        yield kind, stream[at + 4 : at + 4 + size]
        at += 4 + size


def _workbook_stream(data: bytes) -> bytes:
    """Return the stream `Workbook` of a compound file. It is empty for the formats before Excel 97."""
    size = 1 << struct.unpack_from("<H", data, 30)[0]
    directory, _, small, small_table, _, more, more_count = struct.unpack_from("<7I", data, 48)
    sectors = data[size:]
    places = list(_numbers(data[76:512]))
    for _ in range(min(more_count, len(sectors) // size)):
        *listed, more = _numbers(sectors[more * size :][:size])
        places += listed
    table = _numbers(b"".join(sectors[at * size : (at + 1) * size] for at in places if at <= _LAST_SECTOR))
    entries = list(struct.iter_unpack("<64s52xII4x", _chain(sectors, size, table, directory)))
    for name, first, length in entries:
        if name.decode("utf-16-le", "replace").lower().startswith("workbook\0"):
            if length >= small:
                return _chain(sectors, size, table, first)
            pieces, links = (_chain(sectors, size, table, one) for one in (entries[0][1], small_table))
            return _chain(pieces, 64, _numbers(links), first)
    return b""


def _numbers(data: bytes) -> tuple[int, ...]:
    return struct.unpack(f"<{len(data) // 4}I", data)


def _chain(sectors: bytes, size: int, table: Sequence[int], at: int) -> bytes:
    """Join the sectors of a stream. `table` names the sector that follows each one."""
    pieces: list[bytes] = []
    while at <= _LAST_SECTOR and len(pieces) < len(table):
        pieces.append(sectors[at * size : (at + 1) * size])
        at = table[at]
    return b"".join(pieces)
