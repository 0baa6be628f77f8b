"""Remove what banks and spreadsheets write around values: the blanks that pad an empty cell, and currency signs.

The first value of a column decides its currency sign. A value with another sign, or with none, makes its row bad,
because the stored numbers could no longer be told apart. No I/O.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Any, Final

from pytikv.files.csv_rows import BadRow
from pytikv.model.formats.conversion.columns import Chunks

# These are the common members of Unicode's category Sc.
_SYMBOL: Final = "[$\u00a2-\u00a5\u058f\u09f3\u0e3f\u17db\u20a0-\u20c1\ufdfc\uff04\uffe0\uffe1\uffe5\uffe6]"
# These letters name a country, as in `R$` and `US$`. Others may be a scale, as in `K€` and `M$`.
_COUNTRY: Final = "(?:(?:A|AR|AU|C|CA|CL|CO|HK|MX|NT|NZ|R|RD|S|SG|US)(?=[$])|(?:CN|JP)(?=\u00a5))"
_SIGN: Final = f"{_COUNTRY}?{_SYMBOL}"
_ANY_SYMBOL: Final = re.compile(_SYMBOL)
_SIGN_FIRST: Final = re.compile(rf"\s*+([(+\u2212-]?)\s*+({_SIGN})\s*+([(+\u2212.,-]*+\d.*)")
_SIGN_LAST: Final = re.compile(rf"(.*\d[)-]?)\s*+({_SIGN})(\)?)\s*")


def has_currency(text: str) -> bool:
    """Return True if a text has a currency sign anywhere."""
    return _ANY_SYMBOL.search(text) is not None


def split_currency(text: str) -> tuple[str, str]:
    """Return the currency sign of an amount, or "", and the amount without it.

    >>> split_currency("-$1,250.00"), split_currency("12,50 €")
    (('$', '-1,250.00'), ('€', '12,50'))
    """
    match = _SIGN_FIRST.fullmatch(text) or _SIGN_LAST.fullmatch(text)
    if match is None:
        return "", text
    return match[2], match[1] + match[3]


def without_padding(chunks: Chunks, columns: Sequence[int]) -> Chunks:
    """Pass on the chunks, with an empty cell in place of each cell of `columns` that has only blanks."""
    for chunk in chunks:
        rows = () if isinstance(chunk, BadRow) else chunk[1]
        for at in columns:
            # Most columns have no such cell, which this test finds without a loop in Python.
            if not any(map(str.isspace, map(str, map(itemgetter(at), rows)))):
                continue
            for cells in rows:
                if isinstance(cells[at], str) and cells[at].isspace():
                    cells[at] = ""  # type: ignore[index]  # the rows of files are lists
        yield chunk


def noting_currencies(
    chunks: Chunks, columns: Mapping[str, int], nulls: Collection[str], signs: dict[str, str]
) -> Chunks:
    """Pass on the chunks, and add to `signs` the currency sign, or "", of the first amount in each of the `columns`.

    `columns` maps the names of the number columns to their indexes.
    """
    for chunk in chunks:
        for name in () if isinstance(chunk, BadRow) else columns.keys() - signs.keys():
            for cell in map(itemgetter(columns[name]), chunk[1]):
                if type(cell) is str and cell.strip() and cell not in nulls:
                    signs[name] = split_currency(cell)[0]
                    break
        yield chunk


def without_currencies(
    chunks: Chunks, columns: Mapping[str, int], nulls: Collection[str], signs: dict[str, str]
) -> Chunks:
    """Like `noting_currencies`, but also remove the signs. A resumed load passes the `signs` of the rows it skips."""
    for chunk in noting_currencies(chunks, columns, nulls, signs):
        # A column whose first value has no sign needs no work, because its parser refuses any later sign.
        signed = {name: at for name, at in columns.items() if signs.get(name)}
        if isinstance(chunk, BadRow) or not signed:
            yield chunk
        else:
            yield from _bare_rows(*chunk, signed, nulls, signs)


def _bare_rows(
    lines: Sequence[int], rows: Sequence[Any], columns: Mapping[str, int], nulls: Collection[str], signs: dict[str, str]
) -> Iterator[tuple[Sequence[int], Sequence[Any]] | BadRow]:
    start = 0
    for number, cells in enumerate(rows):
        for name, at in columns.items():
            cell = cells[at]
            # A number of a workbook has its sign in the cell format.
            if type(cell) is not str or cell in nulls:
                continue
            sign, cells[at] = split_currency(cell)
            if sign == signs[name]:
                continue
            if start < number:
                yield lines[start:number], rows[start:number]
            yield BadRow(lines[number], f"column {name!r} must have the same currency sign in all rows, or none")
            start = number + 1
            break
    if start < len(rows):
        yield lines[start:], rows[start:]
