"""Find the cells of a sheet that hold an error such as `#DIV/0!`, or a formula without a saved result.

python-calamine returns them as empty cells, which a load would take for None or for the default of a field.
"""

from __future__ import annotations

import collections
import posixpath
import re
import struct
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from typing import BinaryIO, Final
from xml.etree import ElementTree

__all__ = ["ErrorCells", "error_cells"]

ErrorCells = Mapping[int, Sequence[tuple[int, str]]]
"""The columns and texts of errors by row. Rows and columns count from 0."""
_Found = Iterator[tuple[int, int, str]]

_NO_RESULT: Final = "a formula without a result"
_PIECE_BYTES: Final = 1 << 20


def error_cells(file: BinaryIO, format: str, sheet: str) -> ErrorCells:
    """Return the error cells of a sheet in an open workbook. A damaged file may raise any Exception."""
    found = collections.defaultdict(list)
    for row, column, text in {"xlsx": _of_xlsx, "ods": _of_ods, "xls": _of_xls}[format](file, sheet):
        found[row].append((column, text))
    return found


def _has(archive: zipfile.ZipFile, member: str, sign: re.Pattern[bytes]) -> bool:
    """Search the bytes of a member, which is much faster than parsing them. This also verifies its checksum."""
    tail = b""
    with archive.open(member) as data:
        while piece := data.read(_PIECE_BYTES):
            if sign.search(tail + piece):
                return True
            tail = piece[-32:]
    return False


def _local(name: str) -> str:
    return name.rpartition("}")[2]


def _attributes(element: ElementTree.Element) -> dict[str, str]:
    return {_local(name): value for name, value in element.items()}


# --- xlsx (ECMA-376) --------------------------------------------------------------------------------------------------

_XLSX_SIGN: Final = re.compile(rb"""t=["']e["']|<(?:\w+:)?f[ >/]""")


def _of_xlsx(file: BinaryIO, sheet: str) -> _Found:
    with zipfile.ZipFile(file) as archive:
        member = _sheet_member(archive, sheet)
        if not _has(archive, member, _XLSX_SIGN):
            return
        with archive.open(member) as data:
            row = 0
            for _, element in ElementTree.iterparse(data):
                if _local(element.tag) == "row":
                    row = int(element.get("r", row + 1))
                    yield from ((row - 1, column, text) for column, text in _of_xlsx_row(element))
                    element.clear()


def _sheet_member(archive: zipfile.ZipFile, sheet: str) -> str:
    def listed(member: str) -> list[dict[str, str]]:
        return list(map(_attributes, ElementTree.fromstring(archive.read(member)).iter()))

    link = next(one["id"] for one in listed("xl/workbook.xml") if "sheetId" in one and one.get("name") == sheet)
    target = next(one["Target"] for one in listed("xl/_rels/workbook.xml.rels") if one.get("Id") == link)
    return posixpath.normpath(posixpath.join("/xl", target)).lstrip("/")


def _of_xlsx_row(row: ElementTree.Element) -> Iterator[tuple[int, str]]:
    column = 0
    for cell in row:
        letters = cell.get("r", "").rstrip("0123456789")
        column = sum((ord(one) - 64) * 26**at for at, one in enumerate(reversed(letters))) or column + 1
        kind, value = cell.get("t", "n"), cell.findtext("{*}v")
        if kind == "e":
            yield column - 1, value or "an error"
        elif kind == "n" and not value and cell.find("{*}f") is not None:
            yield column - 1, _NO_RESULT


# --- ods --------------------------------------------------------------------------------------------------------------

_ODS_SIGN: Final = re.compile(rb"""value-type=["']error""")
"""OpenDocument has no type for errors. LibreOffice marks them with `calcext:value-type`."""


def _of_ods(file: BinaryIO, sheet: str) -> _Found:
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
                    for column, text in _of_ods_row(element) if name == sheet else ():
                        yield from ((one, column, text) for one in rows)
                    row = rows.stop
                    element.clear()


def _of_ods_row(row: ElementTree.Element) -> Iterator[tuple[int, str]]:
    column = 0
    for cell in row:
        columns = range(column, column + int(_attributes(cell).get("number-columns-repeated", 1)))
        if any(_local(name) == "value-type" and value == "error" for name, value in cell.items()):
            yield from ((one, "".join(cell.itertext()).strip() or "an error") for one in columns)
        column = columns.stop


# --- xls (MS-XLS, in a compound file of MS-CFB) -----------------------------------------------------------------------

_BOUND_SHEET, _BOOL_ERR, _FORMULA, _END = 0x85, 0x205, 0x06, 0x0A
_XLS_ERRORS: Final = {0: "#NULL!", 7: "#DIV/0!", 15: "#VALUE!", 23: "#REF!", 29: "#NAME?", 36: "#NUM!", 42: "#N/A"}
_LAST_SECTOR: Final = 0xFFFFFFFA


def _of_xls(file: BinaryIO, sheet: str) -> _Found:
    file.seek(0)
    stream = _workbook_stream(file.read())
    for kind, body in _records(stream, 0):
        if kind == _BOUND_SHEET and body[8:].decode("utf-16-le" if body[7] & 1 else "latin-1", "replace") == sheet:
            yield from _of_xls_sheet(stream, int.from_bytes(body[:4], "little"))


def _of_xls_sheet(stream: bytes, start: int) -> _Found:
    for kind, body in _records(stream, start):
        is_result = kind == _FORMULA and body[6] == 2 and body[12:14] == b"\xff\xff"
        if is_result or (kind == _BOOL_ERR and body[7]):
            row, column = struct.unpack_from("<HH", body)
            yield row, column, _XLS_ERRORS.get(body[8 if is_result else 6], "an error")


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
