"""Write workbooks with the libraries that users' programs use: openpyxl, xlwt and odfpy."""

from __future__ import annotations

import datetime

FORMATS = ("xlsx", "xls", "ods")
ERROR = "#DIV/0!"
_CALCEXT = "urn:org:documentfoundation:names:experimental:calc:xmlns:calcext:1.0"


def write_workbook(path, rows=None, *, format=None, **sheets):
    """Write lists of rows as sheets. None is an empty cell, and `ERROR` an error cell."""
    write = {"xlsx": _xlsx, "xls": _xls, "ods": _ods}[format or path.suffix[1:]]
    write(str(path), sheets or {"Sheet1": rows})
    return path


def _xlsx(name, sheets):
    import openpyxl

    book = openpyxl.Workbook()
    book.remove(book.active)
    for title, rows in sheets.items():
        sheet = book.create_sheet(title)
        for row in rows:
            sheet.append(row)
    book.save(name)


def _xls(name, sheets):
    import xlwt

    styles = {
        datetime.date: "yyyy-mm-dd",
        datetime.datetime: "yyyy-mm-dd hh:mm:ss",
        datetime.time: "hh:mm:ss",
        datetime.timedelta: "[h]:mm:ss",
    }
    styles = {kind: xlwt.easyxf(num_format_str=text) for kind, text in styles.items()}
    book = xlwt.Workbook()
    for title, rows in sheets.items():
        sheet = book.add_sheet(title)
        for line, row in enumerate(rows):
            for at, value in enumerate(row):
                if value == ERROR:
                    sheet.row(line).set_cell_error(at, ERROR)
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
