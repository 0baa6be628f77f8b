"""Parse and write the JSON values of a file without losing digits. No I/O."""

import datetime
import json
import re
from typing import Any, Final

_SPACE: Final = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*")|\s+', re.DOTALL)


class JsonNumber(str):
    """A JSON number that is kept as its source text, so that no digit is lost."""

    __slots__ = ()


def _refuse(constant: str) -> Any:
    raise ValueError(f"{constant} is not valid JSON: write null")


def read_json(record: str) -> Any:
    """Parse JSON. Numbers with a fraction or an exponent become `JsonNumber`. Raises ValueError."""
    return json.loads(record, parse_float=JsonNumber, parse_constant=_refuse)


def compact_json(record: str) -> str:
    """Remove the whitespace outside of strings from a JSON document."""
    return _SPACE.sub(lambda match: match[1] or "", record)


def json_text(value: Any) -> str:
    """Return compact JSON for a result of `read_json`."""
    if isinstance(value, JsonNumber):
        return str(value)
    if isinstance(value, dict):
        return "{" + ",".join(f"{json_text(name)}:{json_text(member)}" for name, member in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(json_text, value)) + "]"
    return json.dumps(value, ensure_ascii=False)


_EXTENDED: Final = frozenset(("$oid", "$date", "$numberLong", "$numberInt", "$numberDouble", "$numberDecimal", "$uuid"))


def plain_member(value: Any) -> Any:
    """Unwrap a value of MongoDB's extended JSON, such as `{"$oid": "..."}` or `{"$date": ...}`.

    MongoDB writes dates before 1970 and after 9999 in milliseconds. They become ISO 8601 text if Python supports them.
    """
    if type(value) is not dict or len(value) != 1:
        return value
    ((name, inner),) = value.items()
    if name not in _EXTENDED:
        return value
    if name != "$date":
        return inner
    inner = plain_member(inner)
    if isinstance(inner, str) and not inner.lstrip("-").isdigit():
        return inner
    try:
        return _date_of(int(inner))
    except OverflowError, TypeError, ValueError:
        return value


def _date_of(milliseconds: int) -> str:
    epoch = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
    return (epoch + datetime.timedelta(milliseconds=milliseconds)).isoformat().replace("+00:00", "Z")
