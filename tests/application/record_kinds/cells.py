"""Write plain values in the notations of `docs/reference/files.md`, for loads and for the commands."""

import base64
import json
import math
from datetime import timedelta
from typing import Any

from tests.application.record_kinds.fields import COLORS, Type

WRONG_CELLS: dict[str, list[Any]] = {
    "int": ["abc", 2.5, True, [1]],
    "float": ["abc", True, [0.5]],
    "bool": ["maybe", 2, [True]],
    "enum": ["PURPLE", 2.5],
    "bytes": ["not base64!"],
    "Timestamp": ["abc", "2026-13-45T00:00:00Z", True],
    "Duration": ["abc", True],
    "Struct": ["keep", 5, [1]],
    "record": ["keep", 5, [1]],
    "list": ["keep", 5, {"a": 1}],
    "map": ["keep", 5, ["a"]],
}
"""JSON values that make a row bad, also as the text of a cell. Strings and unions can hold any cell."""


def json_value(type_: Type, value: Any) -> Any:
    if value is None:
        return None
    match type_.family:
        case "record":
            return {
                name: json_value(one, value[name]) for name, one in type_.fields.items() if is_written(one, value[name])
            }
        case "list":
            return [json_value(type_.item, one) for one in value]
        case "map":
            return {str(key): json_value(type_.item, one) for key, one in value.items()}
        case "bytes":
            return base64.b64encode(value).decode()
        case "float" if value == math.inf:
            return "Infinity"
        case "Timestamp":
            return value.isoformat()
        case "Duration":
            seconds, fraction = divmod(abs(value), timedelta(seconds=1))
            return f"{'-' * (value < timedelta(0))}PT{seconds}.{fraction.microseconds:06}S"
    return value


def is_written(type_: Type, value: Any) -> bool:
    """Return False if a JSON object must leave out this member, because `null` would be a value of a `Value`."""
    return value is not None or type_.name != "union"


def text_of(value: Any) -> str:
    """Return the text of a JSON value in a cell."""
    return value if isinstance(value, str) else json.dumps(value)


def cell(type_: Type, value: Any, *, by_name: bool = False) -> str:
    """Return the text of a value. With `by_name`, an enum is written as the name of its member."""
    if type_.name == "enum" and by_name:
        return next(name for name, number in COLORS.items() if number == value)
    return json.dumps(value) if type_.name == "union" else text_of(json_value(type_, value))


def csv_text(row_type: Type, lines: list[dict[str, str | None]]) -> str:
    """Return a file with these cells. All but None are in quotes, so that an empty string is not None."""
    header = ",".join(name + ":json" * (one.name == "union") for name, one in row_type.fields.items())
    body = [",".join("" if text is None else _quoted(text) for text in line.values()) for line in lines]
    return "\n".join([header, *body, ""])


def _quoted(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'
