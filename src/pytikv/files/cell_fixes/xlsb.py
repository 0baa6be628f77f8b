"""Find the misread cells of an `.xlsb` file (MS-XLSB)."""

import struct
from collections.abc import Iterator, Sequence
from typing import Any, BinaryIO, Final

from pytikv.files.cell_fixes.code_formats import CodeFormat, code_styles
from pytikv.files.cell_fixes.package import Package
from pytikv.files.cell_fixes.values import ERRORS, Found, check_extent, error, of_number, rk_number

_ROW, _RK, _ERROR, _REAL, _FORMULA_NUMBER, _FORMULA_ERROR, _RICH_TEXT = 0, 2, 3, 5, 9, 11, 62
_BLANK: Final = 1
_FORMAT, _STYLE, _SHEET, _END_OF_CELLS, _CELL_STYLES, _END_OF_CELL_STYLES = 44, 47, 156, 146, 617, 618
_CELLS: Final = frozenset((*range(1, 12), _RICH_TEXT))
_SHORT_CELLS: Final = {short: short - 11 for short in range(12, 19)}
"""Maps the record types of short cells to the full types. SheetJS writes short cells, which omit their column."""


def find(file: BinaryIO, sheet: Any) -> Found:
    """Yield the corrections for the misread cells of a sheet."""
    package = Package(file)
    codes = _code_styles(package)
    for row, column, kind, body in _cells(_records(package, _sheet_part(package, sheet.name))):
        if kind in (_ERROR, _FORMULA_ERROR):
            yield row, column, error(ERRORS.get(body[4]))
        elif kind == _RICH_TEXT:
            yield row, column, _text(body, 5)[0]
        elif kind in (_RK, _REAL, _FORMULA_NUMBER):
            style, number = struct.unpack_from("<Ii" if kind == _RK else "<Id", body)
            if held := of_number(rk_number(number) if kind == _RK else number, codes.get(style & 0xFFFFFF)):
                yield row, column, held


def check_extents(file: BinaryIO, sheets: Sequence[str]) -> None:
    """Raise InvalidArgument if one of `sheets` would need too much memory; see `check_extent`."""
    package = Package(file)
    for sheet in sheets:
        cells = _cells(_records(package, _sheet_part(package, sheet)))
        check_extent(sheet, ((row, column) for row, column, kind, _ in cells if kind != _BLANK))


def _cells(records: Iterator[tuple[int, bytes]]) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield the row, the column and the record type of each cell, and the bytes that follow its column number."""
    row, column = 0, -1
    for kind, body in records:
        if kind == _ROW:
            row, column = int.from_bytes(body[:4], "little"), -1
        elif kind in _CELLS:
            column = int.from_bytes(body[:4], "little")
            yield row, column, kind, body[4:]
        elif kind in _SHORT_CELLS:
            column += 1
            yield row, column, _SHORT_CELLS[kind], body
        elif kind == _END_OF_CELLS:
            return


def _sheet_part(package: Package, sheet: str) -> str:
    for kind, body in _records(package, package.main):
        if kind == _SHEET and body[8:12] != b"\xff" * 4:
            link, end = _text(body, 8)
            if _text(body, end)[0] == sheet:
                return package.sheet(link)
    raise KeyError(f"the sheet {sheet!r} is missing")


def _code_styles(package: Package) -> dict[int, CodeFormat]:
    part = package.styles()
    formats: dict[int, str] = {}
    styles: list[int] = []
    for kind, body in _records(package, part) if part else ():
        if kind == _FORMAT:
            formats[int.from_bytes(body[:2], "little")] = _text(body, 2)[0]
        elif kind == _CELL_STYLES:
            styles.clear()  # those before are named styles
        elif kind == _STYLE:
            styles.append(int.from_bytes(body[2:4], "little"))
        elif kind == _END_OF_CELL_STYLES:
            break
    return code_styles(formats, styles)


def _text(body: bytes, at: int) -> tuple[str, int]:
    """Decode the length-prefixed UTF-16 string at offset `at`. Return it and the offset after it."""
    end = at + 4 + 2 * int.from_bytes(body[at : at + 4], "little")
    return body[at + 4 : end].decode("utf-16-le", "replace"), end


def _records(package: Package, part: str) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the body of each binary record in an archive member."""
    with package.open(part) as file:
        data = file.read()
    at = 0
    while at < len(data):
        kind, at = _varint(data, at)
        size, at = _varint(data, at)
        yield kind, data[at : at + size]
        at += size


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Decode the varint of up to four bytes at offset `at`. Return it and the offset after it."""
    number = 0
    for shift in (0, 7, 14, 21):
        number |= (data[at] & 0x7F) << shift
        at += 1
        if data[at - 1] < 0x80:
            break
    return number, at
