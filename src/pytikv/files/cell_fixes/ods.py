"""Find the misread cells of an `.ods` file (OpenDocument 1.3)."""

import datetime
import html
import itertools
import operator
import re
import zipfile
from collections.abc import Iterator
from typing import IO, Any, BinaryIO, Final
from xml.etree import ElementTree

from pytikv.files.cell_fixes.package import attributes, contains, local_name, tags
from pytikv.files.cell_fixes.values import Found, check_extent, error
from pytikv.files.cells import Code, cell_text, significant

_ODD_TIME: Final = r"-PT|PT(?:2[4-9]|[3-9]\d|\d{3,})H|PT\d+H\d+M\d+\.\d{7}"
"""The start of a time that is negative, has 24 hours or more, or has the digits of a rounding error."""
_TIME: Final = re.compile(rf"(?={_ODD_TIME})(-?)PT(\d+)H(\d+)M(\d+(?:\.\d+)?)S")
_CODE: Final = re.compile(r"[^<\d.,]{0,40}0\d|[^<]{0,40}\d[-)] ?\d")
"""The start of a number that is shown with a leading zero, or with a hyphen or a bracket between its digits."""
_SUSPECT: Final = re.compile(
    rf"""value-type=["']error|time-value=["'](?:{_ODD_TIME})|"""
    rf"""value-type=["']float["'][^>]*>\s*<text:p>(?:{_CODE.pattern})""".encode()
)
"""Matches in every file with misread cells, and in some others. It is a quick test before the XML is parsed.

Errors have no standard value type; LibreOffice uses `calcext:value-type`.
"""
_TAG: Final = re.compile(rb"<\w+:(table|table-row|(?:covered-)?table-cell)(?=[\s/>])([^>]*)>")
_NAME: Final = re.compile(rb""":name=["']([^"']*)""")
_REPEATED: Final = re.compile(rb"""-repeated=["'](\d+)""")


def find(file: BinaryIO, sheet: Any) -> Found:
    """Yield the corrections for the misread cells of a sheet.

    The file stores the displayed text of each cell, so number formats need not be parsed. If one number in a column is
    displayed as a code, all numbers of that column count as codes.
    """
    with zipfile.ZipFile(file) as archive:
        if not contains(archive.open("content.xml"), _SUSPECT):
            return
        with archive.open("content.xml") as data:
            found = list(_of_sheet(data, sheet.name))
    with_codes = {column for _, column, held in found if type(held) is Code and _CODE.match(held.text)}
    yield from (cell for cell in found if type(cell[2]) is not Code or cell[1] in with_codes)


def check_extents(file: BinaryIO) -> None:
    """Raise InvalidArgument if any sheet would need too much memory; see `check_extent`."""
    with zipfile.ZipFile(file) as archive:
        for sheet, cells in itertools.groupby(_filled(archive.open("content.xml")), operator.itemgetter(0)):
            check_extent(sheet, (cell for _, cell in cells))


def _filled(data: IO[bytes]) -> Iterator[tuple[str, tuple[int, int]]]:
    """Yield the sheet name and the position of each non-empty cell. A repeated cell yields only its two corners."""
    sheet, rows, column = "", range(0), 0
    for tag, rest in tags(data, _TAG):
        repeated = _REPEATED.search(rest)
        count = int(repeated[1]) if repeated else 1
        if tag == b"table":
            named = _NAME.search(rest)
            sheet, rows = html.unescape(named[1].decode(errors="replace")) if named else "", range(0)
        elif tag == b"table-row":
            rows, column = range(rows.stop, rows.stop + count), 0
        else:
            if b"value-type=" in rest:
                corners = {(rows.start, column), (rows.stop - 1, column + count - 1)}
                yield from ((sheet, corner) for corner in corners)
            column += count


def _of_sheet(data: IO[bytes], sheet: str) -> Found:
    name, row = "", 0
    for event, element in ElementTree.iterparse(data, ("start", "end")):
        if (event, local_name(element.tag)) == ("start", "table"):
            name, row = attributes(element).get("name", ""), 0
        elif (event, local_name(element.tag)) == ("end", "table-row"):
            rows = range(row, row + int(attributes(element).get("number-rows-repeated", 1)))
            for column, held in _of_row(element) if name == sheet else ():
                yield from ((one, column, held) for one in rows)
            row = rows.stop
            element.clear()


def _of_row(row: ElementTree.Element) -> Iterator[tuple[int, object]]:
    column = 0
    for cell in row:
        named = attributes(cell)
        columns = range(column, column + int(named.get("number-columns-repeated", 1)))
        if any(local_name(name) == "value-type" and value == "error" for name, value in cell.items()):
            yield from zip(columns, itertools.repeat(error(_shown(cell))))
        elif match := _TIME.fullmatch(named.get("time-value", "")):
            yield from zip(columns, itertools.repeat(_time(*match.groups())))
        elif named.get("value-type") == "float" and (code := _code(float(named.get("value", "nan")), _shown(cell))):
            yield from zip(columns, itertools.repeat(code))
        column = columns.stop


def _shown(cell: ElementTree.Element) -> str:
    """Return the text of a cell, without its comment."""
    return "".join(text for paragraph in cell.iterfind("{*}p") for text in paragraph.itertext()).strip()


def _code(number: float, shown: str) -> Code | None:
    """Return a `Code` for a number that is displayed as `shown`, or None if it is negative or digits are hidden."""
    digits = re.sub(r"\D", "", cell_text(significant(number))).strip("0")
    if number >= 0 and shown and digits in re.sub(r"\D", "", shown):
        return Code(number, shown)
    return None


def _time(sign: str, hours: str, minutes: str, seconds: str) -> datetime.time | datetime.timedelta:
    size = datetime.timedelta(hours=int(hours), minutes=int(minutes), seconds=round(float(seconds), 3))
    if sign:
        return -size
    return size if size.days else (datetime.datetime.min + size).time()
