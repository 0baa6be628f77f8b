"""Order the rows of a table that refers to itself, so that parents are written before their children.

This is Tarjan's search for strongly connected components. It takes linear time, and bounded memory for any number of
rows.
"""

import contextlib
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Final, NamedTuple

from pytikv.files.spilling import SpillList, SpillMap

ParentsOf = Callable[[bytes], list[bytes]]
"""Returns the keys of those parents of a row that are among the rows to order."""

_FINISHED: Final = b"\xff" * 8  # above all positions


class Group:
    """The keys of rows that refer to each other in a cycle, or of one row. Valid until the next group is asked for."""

    def __init__(self, keys: SpillList[bytes], start: int) -> None:
        self._keys = keys
        self._start = start

    def __len__(self) -> int:
        return len(self._keys) - self._start

    def __iter__(self) -> Iterator[bytes]:
        return map(self._keys.__getitem__, range(self._start, len(self._keys)))


def parents_first(keys: Iterable[bytes], parents_of: ParentsOf) -> Generator[Group]:
    """Yield each row once, in a group that comes after the groups of its parents."""
    with contextlib.closing(_Search(parents_of)) as search:
        for key in keys:
            yield from search.groups_above(key)


class _Visit(NamedTuple):
    """A row on the path from a child to its ancestors."""

    position: int
    lowest: int
    """The lowest stack position of a row that is known to be reachable from this one (Tarjan's low link)."""
    parents: list[bytes]
    """The parents that were not looked at yet."""


class _Search:
    def __init__(self, parents_of: ParentsOf) -> None:
        self._parents_of = parents_of
        self._open: SpillList[bytes] = SpillList()
        """The rows that were reached, and are in no group yet."""
        self._positions = SpillMap()
        """For each row that was reached, its position on the stack, or `_FINISHED` once it is in a group."""
        self._path: SpillList[tuple[int, int, list[bytes]]] = SpillList()

    def groups_above(self, key: bytes) -> Iterator[Group]:
        """Yield the groups of the row `key` and its ancestors, except those that were yielded before."""
        if self._positions.get(key) is not None:
            return
        visit = self._enter(key)
        while True:
            if visit.parents:
                visit = self._follow(visit, visit.parents.pop())
                continue
            if visit.lowest == visit.position:
                yield Group(self._open, visit.position)
                self._finish(visit.position)
            if not self._path:
                return
            position, lowest, parents = self._path.pop()
            visit = _Visit(position, min(lowest, visit.lowest), parents)

    def _enter(self, key: bytes) -> _Visit:
        position = len(self._open)
        self._open.append(key)
        self._positions.put(key, position.to_bytes(8))
        return _Visit(position, position, self._parents_of(key))

    def _follow(self, visit: _Visit, parent: bytes) -> _Visit:
        """Follow the reference to `parent`. Return a new visit if the parent is new, or else the updated `visit`."""
        position = self._positions.get(parent)
        if position is not None:
            return visit._replace(lowest=min(visit.lowest, int.from_bytes(position)))
        self._path.append((visit.position, visit.lowest, visit.parents))
        return self._enter(parent)

    def _finish(self, position: int) -> None:
        while len(self._open) > position:
            self._positions.put(self._open.pop(), _FINISHED)

    def close(self) -> None:
        """Delete the temporary files."""
        self._open.close()
        self._positions.close()
        self._path.close()
