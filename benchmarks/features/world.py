"""The data and the clients of one run, and the definition of a case."""

import dataclasses
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from features.inputs import Input, Tables

CALLS: Final = 30
"""How often a case repeats a call on one row."""
_TRANSACTION_BYTES: Final = 4 << 20
_TRANSACTION_ROWS: Final = 1000


@dataclasses.dataclass
class World:
    """New stores and a new folder. The cases run in their order, and later ones use what earlier ones have written."""

    kind: Input
    count: int
    url: str
    raw_url: str
    folder: Path
    db: Any = None
    kv: Any = None
    began_ts: int = 0
    """A timestamp before the first write of `pairs`."""

    def __post_init__(self) -> None:
        self.tables = Tables.of(self.kind)
        self.records = self.kind.records(self.count)
        self.pairs = [(b"k/" + one.id.encode(), repr(dataclasses.astuple(one)).encode()) for one in self.records]
        """For each row, a pair of about the same size."""
        self.picked = [n * 7919 % self.count for n in range(CALLS)]
        """The numbers of the rows that calls on one row use."""
        self.tenth = max(1, self.count // 10)

    def chunks(self, items: Sequence[Any]) -> list[Sequence[Any]]:
        """Divide records or pairs into transactions."""
        size = max(1, min(_TRANSACTION_ROWS, _TRANSACTION_BYTES // len(self.pairs[0][1])))
        return [items[at : at + size] for at in range(0, len(items), size)]


class Case(NamedTuple):
    """A use of a feature, and the name of its floor in `floors`. `prepare` is not measured."""

    name: str
    floor: str
    run: Callable[[World], Any]
    prepare: Callable[[World], Any] | None = None
