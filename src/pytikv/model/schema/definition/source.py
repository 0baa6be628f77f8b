"""Python source as a tree, which is laid out as ruff and black would. No I/O."""

import dataclasses
import decimal
import keyword
import math
import unicodedata
import uuid
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv._support.dates import datetime

WIDTH: Final = 88
INDENT: Final = "    "
QUOTED: Final = r"""(?:"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')"""
"""A regular expression that matches the repr of a string."""


@dataclasses.dataclass(frozen=True)
class Brackets:
    """Comma-separated items between an opening and a closing string, such as the arguments of a call."""

    opening: str
    items: tuple[Source, ...]
    closing: str


Source = str | Brackets | tuple["Source", ...]
"""A piece of source code. A tuple stands for the concatenation of its elements."""


def call(name: str, /, *arguments: Source, **keywords: Source) -> Brackets:
    """Return the source of a call."""
    return Brackets(f"{name}(", (*arguments, *((f"{word}=", one) for word, one in keywords.items())), ")")


def listed(items: Iterable[Source], name: str = "") -> Brackets:
    """Return the source of a list, or with a name that of a generic type."""
    return Brackets(f"{name}[", tuple(items), "]")


def mapped(items: Mapping[Any, Source]) -> Brackets:
    """Return the source of a dict."""
    return Brackets("{", tuple((literal(key), ": ", one) for key, one in items.items()), "}")


def literal(value: Any) -> Source:
    """Return the source of a value.

    >>> print(one_line(literal({"since": [datetime.date(2027, 1, 2)], "price": decimal.Decimal("1.50")})))
    {"since": [date(2027, 1, 2)], "price": Decimal("1.50")}
    """
    if isinstance(value, (str, bytes)):
        return with_double_quotes(repr(value))
    if isinstance(value, dict):
        return mapped({key: literal(one) for key, one in value.items()})
    if isinstance(value, tuple) and len(value) > 1:
        return call("", *map(literal, value))
    if isinstance(value, (list, tuple)):
        return listed(map(literal, value))
    if isinstance(value, (decimal.Decimal, uuid.UUID)) or (isinstance(value, float) and not math.isfinite(value)):
        return f'{type(value).__name__}("{value}")'
    if isinstance(value, (datetime.date, datetime.time, datetime.timedelta)):
        return repr(value).replace("datetime.timezone.utc", "UTC").replace("datetime.", "")
    return repr(value)


def is_plain_name(name: str) -> bool:
    """Return True if Python reads a text as a name, and as this very name.

    >>> [is_plain_name(name) for name in ("größe", "from", "unit price", "\\N{MICRO SIGN}g")]
    [True, False, False, False]
    """
    return name.isidentifier() and not keyword.iskeyword(name) and unicodedata.is_normalized("NFKC", name)


def with_double_quotes(text: str) -> str:
    """Return the repr `text` with double quotes instead of single ones, unless it contains a double quote."""
    return text if '"' in text else text.replace("'", '"')


def one_line(source: Source) -> str:
    """Return source without line breaks."""
    if isinstance(source, Brackets):
        return source.opening + ", ".join(map(one_line, source.items)) + source.closing
    return "".join(map(one_line, source)) if isinstance(source, tuple) else source


def laid_out(source: Source, indent: str = "") -> str:
    """Return indented source. Brackets that do not fit into a line get one line for each item."""
    lines, parts = [indent], list(_parts(source))
    for at, part in enumerate(parts):
        rest = one_line(tuple(parts[at:]))
        if isinstance(part, str) or not part.items or len(lines[-1] + rest) <= WIDTH:
            lines[-1] += one_line(part)
            continue
        # A comma would make a tuple of the only argument of a generic type.
        is_sole_argument = len(part.items) == 1 and part.closing == "]" and part.opening != "["
        comma = "" if is_sole_argument else ","
        lines[-1] += part.opening
        lines += [laid_out((item, comma), indent + INDENT) for item in part.items]
        lines.append(indent + part.closing)
    return "\n".join(lines)


def _parts(source: Source) -> Iterator[str | Brackets]:
    if isinstance(source, tuple):
        for part in source:
            yield from _parts(part)
    else:
        yield source
