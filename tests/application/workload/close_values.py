"""Few values that lie close together, so that most constants are at or beside the value of a row."""

import datetime
import enum
import functools
import math
from collections.abc import Sequence
from decimal import Decimal
from typing import Any
from uuid import UUID

from tests.application.truth.schema import Key, Row, Table, value_of
from tests.application.workload.draw import Draw
from tests.application.workload.focus import Focus

EXPIRY_STEP_S = 60
"""Rows expire only at multiples of this, so that none expires during a call."""

_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_SPANS = [datetime.timedelta(microseconds=count) for count in (-(10**12), -1, 0, 1, 255, 256, 10**6, 10**15)]
_ZONES = [datetime.timezone(datetime.timedelta(hours=hours)) for hours in (0, 2, -5, 0) * 2]
_AMOUNTS = "-100 -10.5 -10 -1.01 -1 -0.09 0 0.001 0.1 0.11 1 1.50 9.99 10 1E+2 100.01"


@functools.total_ordering
class Color(enum.Enum):
    """Its names have another order than its values."""

    A = "cyan"
    B = "amber"
    C = "blue"

    def __lt__(self, other: Color) -> bool:
        return self.value < other.value

    def __repr__(self) -> str:
        return f"Color.{self.name}"


TYPED_FIELDS: dict[str, tuple[str, Sequence[Any]]] = {
    "word": ("str", ["", "\0", "a", "a\0", "a\0b", "a\1", "ab", "a\U0010ffff", "b", "é", "\U0010ffff"]),
    "blob": ("bytes", [b"", b"\0", b"\0\0", b"\0\xff", b"\1", b"a", b"a\xff", b"a\xff\xff", b"b", b"\xff", b"\xff\0"]),
    "number": ("int", [-(2**63), -65536, -257, -256, -255, -1, 0, 1, 255, 256, 65535, 65536, 2**53 + 1, 2**63 - 1]),
    "ratio": ("float", [-1e300, -2.0, -1.5, -5e-324, 0.0, 5e-324, 0.1, 1.0, math.nextafter(1, 2), 1e300]),
    "amount": ("Decimal", list(map(Decimal, _AMOUNTS.split()))),
    "flag": ("bool", [False, True]),
    "color": ("Color", sorted(Color)),
    "uid": ("UUID", [UUID(int=number) for number in (0, 1, 255, 256, 2**127, 2**128 - 1)]),
    "day": ("datetime.date", [_EPOCH.date() + datetime.timedelta(days) for days in (-400, -1, 0, 1, 255, 256, 20_000)]),
    "instant": ("datetime.datetime", [(_EPOCH + span).astimezone(at) for span, at in zip(_SPANS, _ZONES, strict=True)]),
    "hour": ("datetime.time", sorted((_EPOCH + span).time() for span in _SPANS)),
    "span": ("datetime.timedelta", _SPANS),
    "pair": ("tuple[int, str]", [(-1, "z"), (0, ""), (0, "\0"), (0, "a"), (0, "ab"), (1, ""), (256, "a")]),
}
"""The type and the ascending values of each field that a class may add. Their encodings differ in length and sign."""

_LADDERS: dict[str, Sequence[Any]] = {
    "size": [-1, 0, 1, 2, 3, 4, 255, 256],
    "price": list(map(Decimal, ["-2.5", "0", "0.1", "4.99", "5", "5.01", "50"])),
    "status": ["", "Lost", "OPEN", "ope", "open", "opened", "opeß", "paid"],
} | {field: values for field, (_, values) in TYPED_FIELDS.items()}


def beside(draw: Draw, field: str, value: Any) -> Any:
    """Return the next lower or higher value of a field. A value without such a neighbor is returned as it is."""
    ladder, step = _LADDERS.get(field, ()), draw.choice([-1, 1])
    if value in ladder:
        return ladder[min(max(ladder.index(value) + step, 0), len(ladder) - 1)]
    return value + step if type(value) is int and not ladder else value


class CloseDraw(Draw):
    """Takes half of the values of a call from one stored row, so that several conditions together still find rows."""

    def __init__(self, seed: int, part: str, focus: Focus) -> None:
        super().__init__(seed, part, focus)
        self.targets: dict[str, Row] = {}
        """That row for each table."""
        self._common = {field: self._few_of(ladder) for field, ladder in _LADDERS.items()}
        self._common["status"].append("open")

    def _few_of(self, ladder: Sequence[Any]) -> list[Any]:
        count = min(self.randint(2, 4), len(ladder))
        if self.chance(0.4):
            return self.sample(ladder, count)
        return list(ladder[self.randint(0, len(ladder) - count) :][:count])

    def value(self, table: Table, field: str) -> Any:
        if field == "until":
            return self._expiry() if "expires" in table.options else None
        target = self.targets.get(table.name)
        is_copied = target and field != "tag" and self.chance(0.5)
        value = value_of(target, field) if is_copied else self._fresh(table, field)
        return beside(self, field, value) if field in _LADDERS and self.chance(0.15) else value

    def _fresh(self, table: Table, field: str) -> Any:
        if field == "weight" and self.has("equal numbers") and self.chance(0.4):
            return self.choice([1.0, 1.0, 3.0, True])
        if field not in self._common:
            return super().value(table, field)
        is_optional = field == "size" or None in table.extra_fields.get(field, ())
        return None if is_optional and self.chance(0.2) else self.choice(self._common[field])

    def _expiry(self) -> datetime.datetime | None:
        now, step = self.now(), datetime.timedelta(seconds=EXPIRY_STEP_S)
        last_step = now - (now - _EPOCH) % step
        return self.choice([None, None, now, *(last_step + count * step for count in (0, 1, 1, 2, 99))])

    def key(self, table: Table) -> Key:
        target = self.targets.get(table.name)
        return table.key_of(target if target and self.chance(0.3) else self._key_values(table))

    def _key_values(self, table: Table) -> Row:
        return {field: self._fresh(table, field) for field in table.key_fields}

    def row(self, table: Table) -> Row:
        row = super().row(table)
        # Otherwise unique indexes would refuse most rows.
        if self.chance(0.8):
            row["code"] = self._fresh(table, "code")
        return row
