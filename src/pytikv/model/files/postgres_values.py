"""Translate PostgreSQL's texts for `bytea`, `interval` and arrays into those that `text_values` reads. No I/O.

The declared type of a field chooses the translation, and any other text stays as it is. These are the forms that
`COPY` writes with the default `bytea_output` and `IntervalStyle`.
"""

from __future__ import annotations

import base64
import collections.abc
import functools
import json
import re
import typing
from collections.abc import Callable, Iterator
from typing import Any, Final

from pytikv._dates import datetime
from pytikv.model.files.notations import Form
from pytikv.model.files.text_values import plain_reader
from pytikv.model.records.fields import Field, classes_of, has_records
from pytikv.model.records.hints import arms_but_none, is_a

Translate = Callable[[str], str]
_Element = str | None | list["_Element"]

_INTERVAL: Final = re.compile(r"(?:([+-]?\d+) days?(?: |\Z))?(?:([+-]?)(\d+):([0-5]\d):([0-5]\d)(?:\.(\d{1,6}))?)?")
_MONTHS: Final = re.compile(r"[+-]?\d+ (?:year|mon)")
_TOKEN: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"|[^{},"\\]+|.', re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_PYTHON_SET: Final = re.compile(r"\{b?'[^']*'\}")
"""pandas writes a set of one text like this. Read as an array, the text would keep its quotes."""
_MAX_DIMENSIONS: Final = 6


def translator(field: Field, json_of: Callable[[Any], str]) -> Translate | None:
    """Return the translation for the texts of a field, or None if its type needs none. It raises ValueError."""
    classes = set(field.classes or ()) - {type(None)}
    if classes in ({bytes}, {bytearray}):
        return _base64_of_bytea
    if classes == {datetime.timedelta}:
        return _iso_of_interval
    # A load looks into the JSON of records for names that it would drop, and cannot do that within an array.
    if _item_hints(field.hint) is None or has_records(field.hint):
        return None
    return functools.partial(_json_of_array, _writer(field.hint, json_of, 0))


def _base64_of_bytea(text: str) -> str:
    if not text.startswith("\\x"):
        return text
    try:
        return base64.b64encode(bytes.fromhex(text[2:])).decode()
    except ValueError:
        raise ValueError(r"write two hexadecimal digits for each byte after \x") from None


def _iso_of_interval(text: str) -> str:
    if _MONTHS.match(text):
        raise ValueError("months and years have no fixed length: export extract(epoch from ...), which gives seconds")
    match = _INTERVAL.fullmatch(text)
    # After negative days, PostgreSQL gives the time its own sign. Other programs mean other things without it.
    if not text or match is None or (text.startswith("-") and match[2] == ""):
        return text
    days, sign, hours, minutes, seconds, fraction = match.groups("0")
    clock_us = ((int(hours) * 60 + int(minutes)) * 60 + int(seconds)) * 10**6 + int(fraction.ljust(6, "0"))
    total_us = int(days) * 86_400 * 10**6 + (-clock_us if sign == "-" else clock_us)
    whole_days, rest_us = divmod(abs(total_us), 86_400 * 10**6)
    return f"{'-' if total_us < 0 else ''}P{whole_days}DT{rest_us // 10**6}.{rest_us % 10**6:06}S"


# --- arrays -----------------------------------------------------------------------------------------------------------


def _json_of_array(write: Callable[[_Element], str], text: str) -> str:
    if not text.startswith("{") or _PYTHON_SET.fullmatch(text):
        return text
    tokens = iter(_TOKEN.findall(text, 1))
    try:
        elements = _elements(tokens, 1)
    except ValueError:
        return text
    return write(elements) if next(tokens, None) is None else text


def _elements(tokens: Iterator[str], depth: int) -> list[_Element]:
    """Parse an array after its opening brace. Raises ValueError."""
    found: list[_Element] = []
    for token in tokens:
        if token == "}" and not found:
            return found
        found.append(_element(token, tokens, depth))
        following = next(tokens, "")
        if following == "}":
            return found
        if following != ",":
            break
    raise ValueError("this is no array")


def _element(token: str, tokens: Iterator[str], depth: int) -> _Element:
    if token == "{" and depth < _MAX_DIMENSIONS:
        return _elements(tokens, depth + 1)
    # PostgreSQL quotes an element with spaces, so `{'a', 'b'}` is from another program.
    if token in ("{", "}", ",", '"', "\\") or token != token.strip(" "):
        raise ValueError("this is no element")
    if token.startswith('"'):
        return _ESCAPE.sub(r"\1", token[1:-1])
    return None if token.upper() == "NULL" else token


def _item_hints(hint: Any) -> list[Any] | None:
    """Return the types of the items of a list, set or tuple. The last one repeats. None for other types."""
    declared = arms_but_none(hint)
    if len(declared) != 1 or is_a(declared[0], (str, bytes, bytearray)):
        return None
    if not is_a(declared[0], (collections.abc.Sequence, collections.abc.Set)):
        return None
    return [item for item in typing.get_args(declared[0]) if item is not ...] or [Any]


def _writer(hint: Any, json_of: Callable[[Any], str], depth: int) -> Callable[[_Element], str]:
    """Return a function that writes an element as the JSON of a type. The field's reader refuses a wrong shape."""
    hints = _item_hints(hint) if depth < _MAX_DIMENSIONS else None
    items = [_writer(item, json_of, depth + 1) for item in hints or ()]
    of_text = json.dumps if items else _scalar_writer(Field("", hint, classes_of(hint)), json_of)

    def write(element: _Element) -> str:
        if isinstance(element, str):
            return of_text(element)
        if element is None or not items:
            return json.dumps(element)
        return "[" + ",".join(items[min(at, len(items) - 1)](one) for at, one in enumerate(element)) + "]"

    return write


def _scalar_writer(field: Field, json_of: Callable[[Any], str]) -> Translate:
    if dict in (field.classes or ()):
        return _checked_json
    classes = set(field.classes or (object,)) - {type(None)}
    if object in classes or (str in classes and len(classes) > 1):
        return _refuse_untyped
    translate = None if _item_hints(field.hint) else translator(field, json_of)
    if translate is not None:
        return lambda text: json.dumps(translate(text))
    read = plain_reader(field, Form(decimal=".")) or str
    return lambda text: json_of(read(text))


def _refuse_untyped(text: str) -> str:
    raise ValueError(
        f"an array does not show whether {text!r} is a text: declare one type for the items, or write JSON"
    )


def _checked_json(text: str) -> str:
    json.loads(text)
    return text
