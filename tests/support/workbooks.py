"""Write workbooks with the libraries of users' programs: openpyxl, xlwt and odfpy; `.xlsb` by its specification."""

import datetime
import struct
import zipfile
from typing import NamedTuple

FORMATS = ("xlsx", "xlsb", "xls", "ods")
ERROR = "#DIV/0!"
_CALCEXT = "urn:org:documentfoundation:names:experimental:calc:xmlns:calcext:1.0"


_TIME_FORMATS = {
    datetime.date: "yyyy-mm-dd",
    datetime.datetime: "yyyy-mm-dd hh:mm:ss",
    datetime.time: "hh:mm:ss",
    datetime.timedelta: "[h]:mm:ss",
}


class Formatted(NamedTuple):
    """A number in a format of Excel, and the text that it shows."""

    number: float
    format: str
    shown: str


def write_workbook(path, rows=None, *, format=None, **sheets):
    """Write lists of rows as sheets. None is an empty cell, and `ERROR` an error cell."""
    write = {"xlsx": _xlsx, "xlsb": _xlsb, "xls": _xls, "ods": _ods}[format or path.suffix[1:]]
    write(str(path), sheets or {"Sheet1": rows})
    return path


def _xlsx(name, sheets):
    import openpyxl

    book = openpyxl.Workbook()
    book.remove(book.active)
    for title, rows in sheets.items():
        sheet = book.create_sheet(title)
        for row in rows:
            sheet.append([_xlsx_cell(sheet, value) if isinstance(value, Formatted) else value for value in row])
    book.save(name)


def _xlsx_cell(sheet, value):
    from openpyxl.cell import Cell

    cell = Cell(sheet, value=value.number)
    cell.number_format = value.format
    return cell


def _xlsb(name, sheets):
    """Write the records of MS-XLSB that a reader needs."""
    formats, kinds = ["General"], "http://schemas.openxmlformats.org/officeDocument/2006/relationships"

    def links(*found):
        lines = (f'<Relationship Id="{id}" Type="{kinds}/{kind}" Target="{target}"/>' for id, kind, target in found)
        return f"<Relationships>{''.join(lines)}</Relationships>"

    with zipfile.ZipFile(name, "w") as archive:
        listed, parts = b"", [("s", "styles", "styles.bin")]
        for at, (title, rows) in enumerate(sheets.items(), 1):
            archive.writestr(f"xl/worksheets/sheet{at}.bin", _xlsb_sheet(rows, formats))
            listed += _record(156, struct.pack("<II", 0, at), _wide(f"r{at}"), _wide(title))
            parts.append((f"r{at}", "worksheet", f"worksheets/sheet{at}.bin"))
        archive.writestr("_rels/.rels", links(("r", "officeDocument", "xl/workbook.bin")))
        archive.writestr("xl/_rels/workbook.bin.rels", links(*parts))
        archive.writestr("xl/workbook.bin", _record(131) + _record(143) + listed + _record(144) + _record(132))
        count, ids = struct.pack("<I", len(formats)), range(164, 164 + len(formats))
        styles = [_record(615, count)]
        styles += [_record(44, struct.pack("<H", id), _wide(text)) for id, text in zip(ids, formats, strict=True)]
        styles += [_record(616), _record(626, struct.pack("<I", 1)), _record(47, bytes(16)), _record(627)]
        styles += [_record(617, count), *(_record(47, struct.pack("<HH12x", 0, id)) for id in ids), _record(618)]
        archive.writestr("xl/styles.bin", b"".join(styles))


def _xlsb_sheet(rows, formats):
    size = struct.pack("<4I", 0, max(len(rows) - 1, 0), 0, max([1, *map(len, rows)]) - 1)
    records = [_record(129), _record(148, size), _record(145)]
    for line, row in enumerate(rows):
        records.append(_record(0, struct.pack("<I13x", line)))
        records += [_xlsb_cell(at, value, formats) for at, value in enumerate(row) if value is not None]
    return b"".join([*records, _record(146), _record(130)])


def _xlsb_cell(column, value, formats):
    from openpyxl.utils.datetime import to_excel

    if type(value) in _TIME_FORMATS:
        value = Formatted(to_excel(value), _TIME_FORMATS[type(value)], "")
    value, format = value[:2] if isinstance(value, Formatted) else (value, "General")
    if format not in formats:
        formats.append(format)
    head = struct.pack("<II", column, formats.index(format))
    if value == ERROR:
        return _record(11, head, bytes([7]), bytes(10))  # the result of a formula
    if isinstance(value, str):
        return _record(6, head, _wide(value))
    if isinstance(value, bool):
        return _record(4, head, bytes([value]))
    if value == int(value) and abs(value) < 2**29:
        return _record(2, head, struct.pack("<i", int(value) << 2 | 2))
    return _record(5, head, struct.pack("<d", value))


def _record(kind, *fields):
    def varint(number):
        return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)

    body = b"".join(fields)
    return varint(kind) + varint(len(body)) + body


def _wide(text):
    data = text.encode("utf-16-le")
    return struct.pack("<I", len(data) // 2) + data


def _xls(name, sheets):
    import xlwt

    styles = {kind: xlwt.easyxf(num_format_str=text) for kind, text in _TIME_FORMATS.items()}
    book = xlwt.Workbook()
    for title, rows in sheets.items():
        sheet = book.add_sheet(title)
        for line, row in enumerate(rows):
            for at, value in enumerate(row):
                if value == ERROR:
                    sheet.row(line).set_cell_error(at, ERROR)
                elif isinstance(value, Formatted):
                    sheet.write(line, at, value.number, xlwt.easyxf(num_format_str=value.format))
                elif value is not None:
                    held = value / datetime.timedelta(1) if isinstance(value, datetime.timedelta) else value
                    sheet.write(line, at, held, styles.get(type(value), xlwt.Style.default_style))
    book.save(name)


def _ods(name, sheets):
    from odf import opendocument, table

    book = opendocument.OpenDocumentSpreadsheet()
    for title, rows in sheets.items():
        sheet = table.Table(name=title)
        book.spreadsheet.addElement(sheet)
        for row in rows:
            line = table.TableRow()
            sheet.addElement(line)
            for value in row or [None]:
                line.addElement(_ods_cell(value))
    book.save(name)


def _ods_cell(value):
    from odf import table, text

    if value is None:
        return table.TableCell()
    if value == ERROR:
        cell = table.TableCell(valuetype="string", stringvalue="", formula="of:=1/0")
        cell.setAttrNS(_CALCEXT, "value-type", "error")
    elif isinstance(value, Formatted):
        cell, value = table.TableCell(valuetype="float", value=value.number), value.shown
    elif isinstance(value, str):
        cell = table.TableCell(valuetype="string")
    elif isinstance(value, bool):
        cell = table.TableCell(valuetype="boolean", booleanvalue=str(value).lower())
    elif isinstance(value, datetime.date):
        cell = table.TableCell(valuetype="date", datevalue=value.isoformat())
    elif isinstance(value, datetime.time):
        cell = table.TableCell(valuetype="time", timevalue=value.strftime("PT%HH%MM%SS"))
    elif isinstance(value, datetime.timedelta):
        sign, hours = "-" if value.days < 0 else "", abs(value) // datetime.timedelta(hours=1)
        cell = table.TableCell(valuetype="time", timevalue=f"{sign}PT{hours:02}H00M00S")
    else:
        cell = table.TableCell(valuetype="float", value=value)
    cell.addElement(text.P(text=str(value)))
    return cell
