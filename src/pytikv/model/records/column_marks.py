"""The mark by which an update knows that a text was made of a column, as in `f"old-{c.email}"`. No I/O.

Programs also format columns for labels and logs, so that cannot raise. The text gets the character DEL before its "c."
instead. Terminals do not show it, and every encoding has it. `repr` gives the text without the mark.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

_START: Final = "c."
_MARKED_START: Final = "\x7fc."
_CONTAINERS: Final = (dict, list, tuple, set, frozenset)
_SCALARS: Final = frozenset({type(None), bool, int, float, bytes})


class ColumnText(str):
    """A formatted column or formula, whose characters have the mark, so that a longer text gets it too.

    On its own it acts as the `plain` text: it equals that text, has its hash, and its methods work on it.
    """

    __slots__ = ("plain",)
    plain: str

    def __new__(cls, plain: str) -> ColumnText:
        """`plain` contains the repr of a column."""
        text = super().__new__(cls, plain.replace(_START, _MARKED_START, 1))
        text.plain = plain
        return text

    def __str__(self) -> str:
        return self

    def __format__(self, spec: str) -> str:
        return ColumnText(format(self.plain, spec))

    def __reduce__(self) -> tuple[object, ...]:
        return str, (self.plain,)


def _on_plain_text(name: str) -> Callable[..., object]:
    method = getattr(str, name)

    def call(text: ColumnText, *args: object, **options: object) -> object:
        others = [one.plain if isinstance(one, ColumnText) else one for one in args]
        result = method(text.plain, *others, **options)
        # A program that calls `lower` or `replace` may mean the column's value, so the result keeps the mark.
        if name != "__repr__" and isinstance(result, str) and text.plain in result:
            return ColumnText(result)
        return result

    return call


def _hide_mark_from_methods() -> None:
    operators = ["eq", "ne", "lt", "le", "gt", "ge", "hash", "len", "iter", "getitem", "contains", "repr"]
    methods = [name for name in vars(str) if not name.startswith("_") and name != "maketrans"]
    for name in [*methods, *(f"__{name}__" for name in operators)]:
        setattr(ColumnText, name, _on_plain_text(name))


_hide_mark_from_methods()


def has_mark(value: object) -> bool:
    """Tell whether a value is a text with the mark, or has one in its dicts, lists, tuples or sets at any depth."""
    if isinstance(value, str):
        return str.__contains__(value, _MARKED_START)
    waiting: list[Any] = [value]
    # A list may contain itself, which the codec reports.
    seen: set[int] = set()
    while waiting:
        one = waiting.pop()
        if not isinstance(one, _CONTAINERS) or id(one) in seen:
            continue
        seen.add(id(one))
        for part in [*one, *one.values()] if isinstance(one, dict) else one:
            if isinstance(part, str):
                if str.__contains__(part, _MARKED_START):
                    return True
            elif type(part) not in _SCALARS:
                waiting.append(part)
    return False


def unmarked(value: Any) -> Any:
    """Return a value without the marks that `has_mark` finds."""
    if not has_mark(value):
        return value
    if isinstance(value, str):
        return str.replace(value, _MARKED_START, _START)
    if isinstance(value, Mapping):
        return {unmarked(key): unmarked(one) for key, one in value.items()}
    make = getattr(value, "_make", type(value))
    return make(map(unmarked, value))
