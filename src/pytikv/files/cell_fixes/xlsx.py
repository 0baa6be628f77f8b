"""Find the misread cells of an `.xlsx` file (ECMA-376)."""

import datetime
import functools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import IO, Any, BinaryIO, Final
from xml.etree import ElementTree

from pytikv.files.cell_fixes.code_formats import CodeFormat, code_styles
from pytikv.files.cell_fixes.package import Package, attributes, contains, local_name, tags
from pytikv.files.cell_fixes.values import Found, check_extent, error, of_number

_EMPTY: Final = re.compile(rb'<c r="\w+" s="\d+"(?: t="n")? ?/>(?=<c r=|</row>)')
"""Matches a cell that has only a style. It does not match if the next cell derives its column from this one."""
_ROW_OR_CELL: Final = re.compile(rb"""<(?:\w+:)?(row|c)(?=[\s/>])(?:[^>]*?\sr=["']([A-Za-z]*)(\d+))?([^>]*)>""")


class _WithoutEmptyCells:
    """Filters empty cells out of a sheet's XML. A formatted range may have millions, which are slow to parse."""

    def __init__(self, data: IO[bytes]) -> None:
        self._data = data

    def read(self, size: int = -1) -> bytes:
        return _EMPTY.sub(b"", self._data.read(size))


def find(file: BinaryIO, sheet: Any) -> Found:
    """Yield the corrections for the misread cells of a sheet."""
    has_times = any(datetime.time in map(type, row) for row in sheet.iter_rows())
    package = Package(file)
    part = _sheet_part(package, sheet.name)
    codes = _code_styles(package)
    if not contains(package.open(part), _suspect(codes, has_times)):
        return
    with package.open(part) as data:
        row = 0
        for _, element in ElementTree.iterparse(_WithoutEmptyCells(data)):
            if local_name(element.tag) == "row":
                row = int(element.get("r", row + 1))
                yield from ((row - 1, column, held) for column, held in _of_row(element, codes))
                element.clear()


def check_extents(file: BinaryIO, sheets: Sequence[str]) -> None:
    """Raise InvalidArgument if one of `sheets` would need too much memory; see `check_extent`."""
    package = Package(file)
    for sheet in sheets:
        check_extent(sheet, _filled(package.open(_sheet_part(package, sheet))))


def _filled(data: IO[bytes]) -> Iterator[tuple[int, int]]:
    row = column = 0
    for tag, letters, digits, rest in tags(data, _ROW_OR_CELL):
        if tag == b"row":
            row, column = int(digits or row + 1), 0
            continue
        column = _column_of(letters.decode()) if letters else column + 1
        if not rest.endswith(b"/"):
            yield int(digits or row) - 1, column - 1


def _sheet_part(package: Package, sheet: str) -> str:
    listed = map(attributes, package.tree(package.main).iterfind("{*}sheets/{*}sheet"))
    return package.sheet(next(one["id"] for one in listed if one.get("name") == sheet))


def _suspect(codes: Mapping[int, CodeFormat], has_times: bool) -> re.Pattern[bytes]:
    """Return a pattern for a quick test: it matches in every sheet with misread cells, and in some others."""
    patterns = [r"""t=["']e["']|<(?:\w+:)?f[ >/]"""]
    if has_times:
        patterns.append("v>-")
    if codes:
        # A cell without a style attribute has style 0, so then any value may be a code.
        patterns.append("v>" if 0 in codes else f"""s=["'](?:{"|".join(map(str, codes))})["']""")
    return re.compile("|".join(patterns).encode())


def _code_styles(package: Package) -> dict[int, CodeFormat]:
    part = package.styles()
    if part is None:
        return {}
    root = package.tree(part)
    formats = {int(one.get("numFmtId", 0)): one.get("formatCode", "") for one in root.iterfind("{*}numFmts/{*}numFmt")}
    return code_styles(formats, [int(one.get("numFmtId") or 0) for one in root.iterfind("{*}cellXfs/{*}xf")])


def _of_row(row: ElementTree.Element, codes: Mapping[int, CodeFormat]) -> Iterator[tuple[int, object]]:
    column = 0
    for cell in row:
        column = _column_of(cell.get("r", "").rstrip("0123456789")) or column + 1
        parts = {local_name(part.tag): part.text for part in cell}
        kind, value = cell.get("t", "n"), parts.get("v")
        if kind == "e":
            yield column - 1, error(value)
        elif kind == "n" and not value and "f" in parts:
            yield column - 1, error("a formula without a result")
        elif kind == "n" and value and (held := _of_number(value, cell.get("s", "0"), codes)):
            yield column - 1, held


def _of_number(text: str, style: str, codes: Mapping[int, CodeFormat]) -> object | None:
    try:
        return of_number(float(text), codes.get(int(style or 0)))
    except ValueError:
        return None  # some tools write strings without a type, and calamine reads these correctly


@functools.lru_cache(1024)
def _column_of(letters: str) -> int:
    return sum((ord(one) - 64) * 26**at for at, one in enumerate(reversed(letters.upper())))
