"""The rows of a load whose parents in the same table may still come. They wait until the source has ended."""

from __future__ import annotations

from collections.abc import Container, Generator, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.errors import TikvError
from pytikv.model.errors import ReferenceViolation
from pytikv.model.loading.resets import plain_outline
from pytikv.model.loading.wave_rows import Taken
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.parents_first import Group, parents_first
from pytikv.transfer.large import LargeList, LargeMap

_NONE: Final = -1
_REFUSED: Final = b"!"


class _Kept(NamedTuple):
    """A waiting row in plain values."""

    line: int
    row_key: bytes
    values: list[bytes]
    parents: list[bytes]
    has_new_id: bool
    given: Mapping[str, Any] | None
    reason: str
    """Why it was refused."""
    missing: bytes | None
    """The `Operation.place` of the parent that it lacked, if that was the reason."""
    earlier: int
    """The position of the waiting row before it with the same key, or `_NONE`."""


class WaitingRows:
    """Keeps any number of rows in bounded memory. Raises TikvError if a temporary file cannot be written."""

    def __init__(self, rows: Rows[Any]) -> None:
        self._rows = rows
        self._kept: LargeList[tuple[Any, ...]] = LargeList()
        self._latest = LargeMap()
        """For each stored key, the position of its last row in `_kept`. It is empty if that row was replaced, and
        ends with `_REFUSED` if it is an orphan.
        """
        self.count = 0
        """The number of keys that wait."""

    def lacks_parent(self, error: TikvError) -> bool:
        """Tell whether a row was refused because its parent in the same table is missing."""
        return self._parent_in(error) is not None

    def _parent_in(self, error: TikvError) -> bytes | None:
        """Return the encoded key of the parent in the same table that an error misses."""
        if not isinstance(error, ReferenceViolation):
            return None
        if error.table == self._rows.schema.name and error.field in self._rows.writer.own_links:
            return self._rows.layout.encoded(error.key)
        return None

    def line_of_parent(self, error: TikvError) -> int | None:
        """Return the line of the parent that an error misses, if that is one of these rows."""
        parent = self._parent_in(error)
        position = None if parent is None else self._latest.get(self._rows.layout.row_key(parent))
        if not position:
            return None
        return _Kept(*self._kept[int.from_bytes(position[:8])]).line

    def add(self, row: Taken, error: TikvError) -> None:
        """Let a refused row wait."""
        new = row.operation.row
        values = [new.puts[place] for place in self._rows.stored.places(new.encoded_key)]
        given = None if row.given is None else plain_outline(row.given)
        earlier = self._position(new.row_key)
        parents, lacked = self._rows.writer.own_parents(new), self._parent_in(error)
        missing = None if lacked is None else self._rows.layout.unsharded_key(lacked)
        kept = _Kept(row.line, new.row_key, values, parents, new.has_new_id, given, str(error), missing, earlier)
        self._latest.put(new.row_key, len(self._kept).to_bytes(8))
        self._kept.append(tuple(kept))
        self.count += earlier == _NONE

    def forget(self, row_keys: Iterable[bytes]) -> None:
        """Drop the rows with some keys, because later rows of the source have been written in their place."""
        for row_key in self._latest.known(list(row_keys)) if self.count else ():
            self.count -= self._position(row_key) != _NONE
            self._latest.put(row_key, b"")

    def take_orphans(self, in_source: Container[bytes]) -> Iterator[tuple[int, str]]:
        """Yield the line and the reason of each row whose missing parent never came. These rows stop waiting."""
        for position in range(len(self._kept)):
            kept = _Kept(*self._kept[position])
            # Of several rows with one key, another one may be good.
            is_alone = kept.earlier == _NONE and self._position(kept.row_key) == position
            if is_alone and kept.missing is not None and kept.missing not in in_source:
                self._latest.put(kept.row_key, position.to_bytes(8) + _REFUSED)
                self.count -= 1
                yield kept.line, kept.reason

    def groups(self) -> Generator[Group, None, None]:
        """Yield the keys of all rows in an order in which they can be written."""
        keys = (_Kept(*self._kept[position]).row_key for position in range(len(self._kept)))
        return parents_first(filter(self._is_waiting, keys), self._parents_of)

    def with_key(self, row_key: bytes) -> list[Taken]:
        """Return the rows with a key, in the order of the source."""
        return [self._taken(kept) for kept in self._last_first(row_key)][::-1]

    def close(self) -> None:
        """Drop all rows, and delete the temporary files."""
        self._kept.close()
        self._latest.close()
        self.count = 0

    def _position(self, row_key: bytes) -> int:
        position = self._latest.get(row_key)
        if position is None or len(position) != 8:
            return _NONE
        return int.from_bytes(position)

    def _is_waiting(self, row_key: bytes) -> bool:
        return self._position(row_key) != _NONE

    def _last_first(self, row_key: bytes) -> Iterator[_Kept]:
        position = self._position(row_key)
        while position != _NONE:
            kept = _Kept(*self._kept[position])
            yield kept
            position = kept.earlier

    def _parents_of(self, row_key: bytes) -> list[bytes]:
        parents = dict.fromkeys(parent for kept in self._last_first(row_key) for parent in kept.parents)
        return list(filter(self._is_waiting, parents))

    def _taken(self, kept: _Kept) -> Taken:
        operation = self._rows.writer.stamped_operation(self._rows.codec.decode(kept.values))
        operation.row.has_new_id = kept.has_new_id
        return Taken(kept.line, operation, kept.given)
