"""The encoded rows of one wave of a load. No I/O."""

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from pytikv.client.txn.batches.record_batches import Operation

ProvidedFields = Mapping[str, Any] | None
"""The fields that the source provides for a row, or None if the row needs no reset check."""


@dataclasses.dataclass(slots=True)
class EncodedRow:
    """A row of the source: its line number, its encoded write, and the fields that the source provides."""

    line: int
    operation: Operation
    given: ProvidedFields


class WaveRows:
    """A list of `EncodedRow` in source order, stored as parallel lists so that most rows need no object."""

    def __init__(self) -> None:
        self.lines: list[int] = []
        self.operations: list[Operation] = []
        self._given: list[ProvidedFields] = []

    def __len__(self) -> int:
        return len(self.lines)

    def __getitem__(self, at: int) -> EncodedRow:
        return EncodedRow(self.lines[at], self.operations[at], self._given[at])

    def append(self, row: EncodedRow) -> None:
        self.lines.append(row.line)
        self.operations.append(row.operation)
        self._given.append(row.given)

    def extend(self, lines: Iterable[int], operations: Iterable[Operation], given: Iterable[ProvidedFields]) -> None:
        """Append many rows, given as parallel sequences."""
        self.lines += lines
        self.operations += operations
        self._given += given

    def keys(self) -> list[bytes]:
        """Return the key of each row, without its shard."""
        return [operation.place for operation in self.operations]
