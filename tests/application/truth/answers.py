"""Calls, and the answers that are more than one value."""

import dataclasses
from collections.abc import Callable
from typing import Any
from unittest import mock

UNKNOWN = mock.ANY
"""The answer of a call whose client has died or lost the response."""


@dataclasses.dataclass(frozen=True)
class Call:
    source: str
    """An expression to await, in which `txn` is a transaction, a snapshot or a client."""
    expect: Callable[[Any], Any]
    """Does the same to a `Database`. It returns the answer, or raises `Refused`."""
    then: Callable[[Any], Call | None] = lambda answer: None
    """Makes a further call from the answer, such as that for the next page."""
    lacks: tuple[str, ...] = ()
    """Permissions such as "allow_scan" that the planner may demand instead of answering."""


class Refused(Exception):
    """The call must change nothing, and raise an error with one of these class names."""


def refused_with(name: str, call: Call) -> Call:
    """Return the same call, which must now raise just this error."""

    def expect(db):
        raise Refused(name)

    return dataclasses.replace(call, expect=expect)


@dataclasses.dataclass(frozen=True)
class Refusal:
    """The error that a call has raised."""

    name: str
    message: str


@dataclasses.dataclass(eq=False)
class AnyOrder:
    """Equals a list of these items in any order. With `most`, it equals a list of any so many of them."""

    items: list[Any]
    most: int | None = None

    def __eq__(self, found: object) -> bool:
        if not isinstance(found, list):
            return NotImplemented
        left = list(self.items)
        for item in found:
            if item not in left:
                return False
            left.remove(item)
        return len(found) == len(self.items[: self.most])


class Record(dict[str, Any]):
    """A row as a class shows it. It equals a row that also has fields which the class omits."""

    def __eq__(self, row: object) -> bool:
        return self.items() <= row.items() if isinstance(row, dict) else NotImplemented

    def __ne__(self, row: object) -> bool:
        return not self == row


class AnyText:
    """Equals every text that is not empty, such as a cursor."""

    def __eq__(self, found: object) -> bool:
        return isinstance(found, str) and found != ""

    def __repr__(self) -> str:
        return "<a text>"
