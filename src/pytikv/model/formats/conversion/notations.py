"""Parse numbers, dates and booleans in the notations that people and other tools use. No I/O.

`1.234` and `03/04/2026` are ambiguous, so the parsers take a `ValueFormat`. `format_detection` finds it from all values
of a column. An invalid string raises ValueError, whose message names the accepted notations.
"""

import decimal
import re
import unicodedata
import zoneinfo
from typing import Final, Literal, NamedTuple

from pytikv._support.dates import datetime

DecimalMark = Literal[".", ","]
DateOrder = Literal["dmy", "mdy"]


class ValueFormat(NamedTuple):
    """How the numbers and dates of a column are written.

    Attributes:
        decimal: The decimal mark. If None, only unambiguous numbers are accepted.
        order: The order of day and month. If None, only unambiguous dates are accepted.
        zone: The time zone for datetimes that have none. If None, they stay naive.
        has_short_years: Whether a year may have two digits.
    """

    decimal: DecimalMark | None = None
    order: DateOrder | None = None
    zone: datetime.tzinfo | None = None
    has_short_years: bool = False


UNKNOWN_FORMAT: Final = ValueFormat()


def _plain(text: str) -> str:
    """Strip a string, and replace full-width characters by ASCII. Superscripts stay, so `10³` does not become `103`."""
    if text.isascii() or "No" in map(unicodedata.category, text):
        return text.strip()
    return unicodedata.normalize("NFKC", text).strip()


# --- booleans ---------------------------------------------------------------------------------------------------------

_BOOLEANS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}
TRUTH: Final = {form(text): value for text, value in _BOOLEANS.items() for form in (str.lower, str.title, str.upper)}
"""Maps the common spellings of booleans to their values, for fast lookup without normalizing."""


def read_bool(text: str) -> bool:
    """Parse a boolean."""
    try:
        return _BOOLEANS[_plain(text).lower()]
    except KeyError:
        raise ValueError("write true or false, t or f, yes or no, on or off, 1 or 0") from None


# --- numbers ----------------------------------------------------------------------------------------------------------

_GROUP_SPACE: Final = re.compile(r"(?<=\d)[ \u00a0\u2009\u202f'’](?=\d{3}(?!\d))")
_POINT: Final = re.compile(r"[+-]?(?:(?!0,)\d{1,3}(?:,\d{3})+|\d*)(?:\.\d*)?")
_COMMA: Final = re.compile(r"[+-]?(?:(?!0\.)\d{1,3}(?:\.\d{3})+|\d*)(?:,\d*)?|[+-]?\d,\d+[eE][+-]?\d+")
_THOUSANDS: Final = re.compile(r"[+-]?\d{1,3}\.\d{3}")
_NEGATIVE: Final = re.compile(r"\((\d[^()+-]*)\)|(\d[^()+-]*)-")
_CUT: Final = re.compile(r"[+-]?\d([.,]\d+)?[eE]\+?\d+")

STRICT_CONTEXT: Final = decimal.Context(traps=[decimal.InvalidOperation])
"""A context in which invalid strings raise. The application's own context might turn them into NaN.

Its precision does not matter, because the Decimal constructor ignores it.
"""

WHICH_MARK: Final = "the separator may mean thousands or a fraction: pass decimal='point' or decimal='comma'"
_NUMBER_FORMS: Final = {
    None: "write a number as 1234.5 or 1,234.5",
    ".": "write a number as 1234.5 or 1,234.5",
    ",": "write a number as 1234,5 or 1.234,5",
}


def _with_sign(text: str) -> str:
    """Rewrite the negative notations `(5.00)`, `5.00-` and Unicode's minus sign with a leading `-`."""
    text = _plain(text).replace("\u2212", "-")
    match = _NEGATIVE.fullmatch(text) if text.endswith((")", "-")) else None
    return f"-{match[1] or match[2]}" if match else text


def marks_of(text: str) -> set[DecimalMark]:
    """Return the possible decimal marks of a number. The set is empty if the string is not a number."""
    text = _GROUP_SPACE.sub("", _with_sign(text))
    found: set[DecimalMark] = set()
    if not text.strip("+-.,"):
        return found
    if _POINT.fullmatch(text):
        found.add(".")
    if _COMMA.fullmatch(text):
        found.add(",")
    return found


def read_number(text: str, form: ValueFormat = UNKNOWN_FORMAT) -> str:
    """Return a number in Python's notation, without thousands separators."""
    text = _with_sign(text)
    if "," not in text and form.decimal != ",":
        return _GROUP_SPACE.sub("", text)
    marks = marks_of(text)
    mark = form.decimal or (marks.pop() if len(marks) == 1 else None)
    if mark is None and marks:
        raise ValueError(WHICH_MARK)
    if mark is None or (form.decimal and mark not in marks):
        if form.decimal == "," and not marks:
            return text  # an exponent, or not a number
        raise ValueError(_NUMBER_FORMS[form.decimal])
    text = _GROUP_SPACE.sub("", text)
    if mark == ".":
        return text.replace(",", "")
    return text.replace(".", "").replace(",", ".")


def with_clear_point(number: str) -> str:
    """Give a number such as `1.250` the exponent 0, so that nobody takes its point for a separator of thousands."""
    return number + "e0" if _THOUSANDS.fullmatch(number) and len(marks_of(number)) > 1 else number


def read_int(text: str, form: ValueFormat = UNKNOWN_FORMAT) -> int:
    """Parse a whole number. `5.0` and `005` are 5."""
    try:
        return int(text)
    except ValueError:
        pass
    if _CUT.fullmatch(text.strip()):
        return _with_all_digits(text.strip())
    if form.decimal is None and _THOUSANDS.fullmatch(text.strip()):
        raise ValueError(WHICH_MARK)
    whole, _, fraction = read_number(text, form).partition(".")
    if fraction.strip("0"):
        raise ValueError("it is not a whole number")
    try:
        return int(whole)
    except ValueError:
        raise ValueError("write a whole number: 5, 005, 5.0 or 1,234") from None


def _with_all_digits(text: str) -> int:
    """Parse an integer in scientific notation. Raises ValueError if trailing digits were cut off, as in `1.2E+15`."""
    mantissa, _, exponent = text.lower().partition("e")
    first, _, rest = mantissa.replace(",", ".").partition(".")
    places = int(exponent)
    if places > len(rest):
        raise ValueError("a spreadsheet has shortened this number: format its column as a number and save it again")
    if rest[places:].strip("0"):
        raise ValueError("it is not a whole number")
    return int(first + rest[:places])


def read_float(text: str, form: ValueFormat = UNKNOWN_FORMAT) -> float:
    """Parse a float, which may have thousands separators or a decimal comma."""
    if form.decimal != "," and text.isascii() and text.replace(".", "", 1).isdigit():
        return float(text)
    number = read_number(text, form)
    try:
        return float(number)
    except ValueError:
        raise ValueError(_NUMBER_FORMS[form.decimal]) from None


def read_decimal(text: str, form: ValueFormat) -> decimal.Decimal:
    """Parse a Decimal without rounding. It may have thousands separators or a decimal comma."""
    try:
        return decimal.Decimal(read_number(text, form), STRICT_CONTEXT)
    except decimal.InvalidOperation:
        raise ValueError(_NUMBER_FORMS[form.decimal]) from None


# --- dates ------------------------------------------------------------------------------------------------------------

_NO_TIME: Final = datetime.timedelta()
_MINUTE: Final = datetime.timedelta(minutes=1)
_OFFSET: Final = re.compile(r"Z|[+-]\d\d(?::?\d\d)?")
# Hungarian and Croatian dates have a dot after each part, and may have a blank after that dot.
_DATE: Final = re.compile(r"(\d{1,4})(\. ?|[/-])(\d{1,2})\2(\d{1,4})(?:\.(?!\d))?")
_UTC: Final = re.compile(r"(:\d\d(?:\.\d+)?(?: ?[AaPp][Mm])?)(?: ?\+00:?00)? ?UTC")
_SHORT_YEAR: Final = re.compile(r"%y|(?<![yY])[yY]{2}(?![yY])")
_FIRST_SHORT_YEAR: Final = 1969
"""A year of two digits is this year or one of the next 99. Source: POSIX, `strptime`."""
_MONTHS: Final = "janfebmaraprmayjunjulaugsepoctnovdec"
_MONTH: Final = "(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]{0,6}"
_NAMED_DATE: Final = re.compile(
    rf"(?:(?P<day>\d{{1,2}})[ -](?P<month>{_MONTH})|(?P<month2>{_MONTH}) (?P<day2>\d{{1,2}}))[ ,-]+(?P<year>\d{{4}})",
    re.IGNORECASE,
)
_TIME: Final = re.compile(r"(\d{1,2}):(\d\d)(?::(\d\d)(?:\.(\d{1,6}))?)?\s*([AaPp][Mm])?(Z|[+-]\d\d(?::?\d\d)?)?")
_FRACTION_WITHOUT_SECONDS: Final = re.compile(r"[T ]\d\d(?::?\d\d)?[.,]\d")
_END_OF_DAY: Final = re.compile(r"\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?)\D?24")
_DAY_WITH_OFFSET: Final = re.compile(r"-\d\d-\d\d[+-](?!00:00)\d\d:\d\d$", re.MULTILINE)
_DATE_FORMS: Final = "write a date as 2026-03-25, 20260325, 25.03.2026 or 25/03/2026"
WHICH_ORDER: Final = "day and month may be in either order: pass date_format='DD/MM/YYYY' or 'MM/DD/YYYY'"
_WHICH_CENTURY: Final = "the year has only two digits: pass date_format='DD/MM/YY' or 'MM/DD/YY'"


def for_one_value(message: str) -> str:
    """Adapt an error message about an ambiguous number or date for a single value, such as a command-line argument.

    The advice to pass an option of the load is replaced by advice on how to write the value.
    """
    advice = {
        WHICH_ORDER: "write the date as 2026-03-25",
        _WHICH_CENTURY: "write the date as 2026-03-25",
        WHICH_MARK: "write the number as 1234 or 1234.5",
    }
    if message in advice:
        return f"{message.partition(':')[0]}: {advice[message]}"
    return message


def orders_of(text: str) -> set[DateOrder]:
    """Return the possible orders of day and month. The set is empty for a date that does not end with its year."""
    match = _DATE.match(text.strip())
    if match is None or len(match[4]) != 4 or len(match[1]) > 2:
        return set()
    first, second = int(match[1]), int(match[3])
    found: set[DateOrder] = set()
    if second <= 12:
        found.add("dmy")
    if first <= 12:
        found.add("mdy")
    return found


def read_date(text: str, form: ValueFormat = UNKNOWN_FORMAT) -> datetime.date:
    """Parse a date. A time after it is accepted only if it is midnight."""
    moment = _read_moment(text, form)
    # `fromisoformat` reads 24:00 as 00:00 of the next day.
    if moment.time() != datetime.time() or _END_OF_DAY.match(_plain(text)):
        raise ValueError("it has a time, but the field contains dates")
    return moment.date()


def read_datetime(text: str, form: ValueFormat = UNKNOWN_FORMAT) -> datetime.datetime:
    """Parse a date with a time. Without a time it is midnight."""
    return in_zone(_read_moment(text, form), form.zone)


def in_zone(moment: datetime.datetime, zone: datetime.tzinfo | None) -> datetime.datetime:
    """Give a naive datetime the time zone `zone`. Raises ValueError if a clock change skips or repeats that time."""
    if zone is None or moment.tzinfo is not None:
        return _with_storable_offset(moment)
    before, after = (moment.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    turned = (after.utcoffset() or _NO_TIME) - (before.utcoffset() or _NO_TIME)
    if turned < _NO_TIME:
        offsets = " or ".join(one.isoformat()[-6:] for one in (before, after))
        raise ValueError(f"clocks were turned back, so it occurs twice: add {offsets}")
    if turned:
        raise ValueError(f"clocks were turned forward, so it does not exist in {zone}")
    return _with_storable_offset(before)


def _with_storable_offset(moment: datetime.datetime) -> datetime.datetime:
    """Return the same instant with an offset of whole minutes, which is all that JSON can store.

    Historical offsets can have seconds, as in PostgreSQL's `1900-01-01 00:00:00+00:19:32`.
    """
    offset = moment.utcoffset()
    if offset is None or not offset.seconds % 60:
        return moment
    # Round up, because rounding down could move the first day of year 1 out of datetime's range.
    rest = -offset % _MINUTE
    return (moment + rest).replace(tzinfo=datetime.timezone(offset + rest))


def check_iso(text: str) -> str:
    """Return `text` unchanged, or raise ValueError if `fromisoformat` would misread one of its lines.

    It reads the time `09.30` as 09:00:00.3, and the offset of `2026-03-25+01:00` as a time.
    """
    has_fraction = "." in text or "," in text
    if (has_fraction and _FRACTION_WITHOUT_SECONDS.search(text)) or _DAY_WITH_OFFSET.search(text):
        raise ValueError("this is not ISO 8601")
    return text


def _read_moment(text: str, form: ValueFormat) -> datetime.datetime:
    text = _with_z(_plain(text))
    if text.startswith("0000-00-00"):
        raise ValueError("this is MySQL's zero date, which means no date: leave the cell empty")
    if text.isdigit() and len(text) not in (8, 14):
        raise ValueError(f"a number is not a date: {_DATE_FORMS}")
    if text.isdigit():
        return datetime.datetime.fromisoformat(text[:8] + ("T" + text[8:] if len(text) > 8 else ""))
    try:
        return datetime.datetime.fromisoformat(check_iso(text))
    except ValueError:
        match = _DATE.match(text) or _NAMED_DATE.match(text)
    if match is None:
        raise ValueError(_DATE_FORMS)
    day = _date_of(match, form) if match.re is _DATE else _named_date_of(match)
    rest = text[match.end() :].lstrip("T ,").strip()
    return datetime.datetime.combine(day, _time_of(rest) if rest else datetime.time())


def _with_z(text: str) -> str:
    """Replace the word `UTC` after a time by `Z`."""
    return _UTC.sub(r"\1Z", text) if text.endswith("UTC") else text


def _named_date_of(match: re.Match[str]) -> datetime.date:
    day, month = (match["day"], match["month"]) if match["day"] else (match["day2"], match["month2"])
    return datetime.date(int(match["year"]), _MONTHS.index(month[:3].lower()) // 3 + 1, int(day))


def _date_of(match: re.Match[str], form: ValueFormat) -> datetime.date:
    first, second, last = match[1], match[3], match[4]
    if len(first) == 4:
        return datetime.date(int(first), int(second), int(last))
    year = _year_of(last, form)
    orders = orders_of(match[0])
    order = form.order or (orders.pop() if len(orders) == 1 else None)
    if order is None and first == second:
        order = "dmy"
    if order is None:
        raise ValueError(WHICH_ORDER)
    day, month = (first, second) if order == "dmy" else (second, first)
    return datetime.date(year, int(month), int(day))


def _year_of(digits: str, form: ValueFormat) -> int:
    if len(digits) == 4:
        return int(digits)
    if len(digits) != 2:
        raise ValueError("write the year with four digits")
    if not form.has_short_years:
        raise ValueError(_WHICH_CENTURY)
    return _FIRST_SHORT_YEAR + (int(digits) - _FIRST_SHORT_YEAR) % 100


def _time_of(text: str) -> datetime.time:
    match = _TIME.fullmatch(text)
    if match is None:
        raise ValueError("write a time as 09:30, 09:30:15 or 9:30 PM")
    hour = int(match[1])
    if match[5]:
        if not 1 <= hour <= 12:
            raise ValueError("with AM or PM, the hour must be 1 to 12")
        hour = hour % 12 + (12 if match[5].lower() == "pm" else 0)
    zone = datetime.time.fromisoformat(f"00:00{match[6]}").tzinfo if match[6] else None
    return datetime.time(hour, int(match[2]), int(match[3] or 0), int((match[4] or "0").ljust(6, "0")), zone)


def read_time(text: str, form: ValueFormat = UNKNOWN_FORMAT) -> datetime.time:
    """Parse a time of day."""
    # `fromisoformat` reads 24:00 as 00:00.
    if text.strip().removeprefix("T").startswith("24"):
        raise ValueError("a time of day must be before 24:00")
    try:
        return datetime.time.fromisoformat(check_iso("T" + text.strip().removeprefix("T")))
    except ValueError:
        return _time_of(_with_z(text.strip()))


def decimal_mark(text: str) -> DecimalMark:
    """Parse the name of a decimal mark: `.`, `,`, `point` or `comma`."""
    if text in (".", "point"):
        return "."
    if text in (",", "comma"):
        return ","
    raise ValueError(f"the decimal mark must be point or comma, not {text!r}")


def date_order(text: str) -> DateOrder:
    """Return the order of day and month in a date format, such as `DD/MM/YYYY`, `%m/%d/%Y` or `dmy`."""
    order = "".join(dict.fromkeys(re.sub("[^dmy]", "", text.lower())))
    if order not in ("dmy", "mdy"):
        raise ValueError(f"the date format must be DD/MM/YYYY or MM/DD/YYYY, not {text!r}")
    return "dmy" if order == "dmy" else "mdy"


def has_short_years(text: str) -> bool:
    """Return True if a date format has a year of two digits, as `DD.MM.YY` and `%m/%d/%y` do."""
    return _SHORT_YEAR.search(text) is not None


def time_zone(text: str) -> datetime.tzinfo:
    """Return a time zone by its name, such as `Europe/Berlin`, or its offset, such as `+01:00`."""
    try:
        if _OFFSET.fullmatch(text):
            found = datetime.time.fromisoformat(f"00:00{text}").tzinfo
            assert found is not None
            return found
        return zoneinfo.ZoneInfo(text)
    except ValueError, KeyError, OSError:
        raise ValueError(f"write the time zone as Europe/Berlin or +01:00, not {text!r}") from None
