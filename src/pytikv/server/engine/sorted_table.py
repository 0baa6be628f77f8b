"""A table of sorted keys in memory, with copy-on-write chunks.

It is a list of chunks with up to `_CHUNK` keys, and a list of their first keys (`b""` for the first chunk). Finding a
key takes two binary searches; inserting one moves at most one chunk.

*Snapshots* cost nothing: they keep both lists, which the table marks as shared. The next change copies the lists and
takes a new `owner` token. A chunk with another token is copied before it changes. Cursors and scans use such a frozen
view too.

A table is not thread-safe. `memory` protects it with its lock.
"""

# ruff: noqa: D102 (for the methods of `Cursor`, see `interface.Cursor`)

from __future__ import annotations

import dataclasses
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain

_CHUNK = 512


@dataclasses.dataclass(slots=True, eq=False)
class _Chunk:
    keys: list[bytes]
    values: list[bytes]
    owner: object


@dataclasses.dataclass(frozen=True, slots=True)
class View:
    """The content of a table at one moment. Never changes."""

    firsts: list[bytes]
    chunks: list[_Chunk]

    def locate(self, key: bytes) -> tuple[int, int]:
        """Return chunk and position of the first key at or above `key`. The position may be the chunk's length."""
        at = bisect_right(self.firsts, key) - 1
        return at, bisect_left(self.chunks[at].keys, key)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        at, i = self.locate(key)
        chunk = self.chunks[at]
        return chunk.values[i] if i < len(chunk.keys) and chunk.keys[i] == key else None

    def first(self, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the first pair at or above `key`."""
        at, i = self.locate(key)
        while i == len(self.chunks[at].keys):
            at, i = at + 1, 0
            if at == len(self.chunks):
                return None
        chunk = self.chunks[at]
        return chunk.keys[i], chunk.values[i]


def empty_view() -> View:
    """Return a view without keys."""
    return View([b""], [_Chunk([], [], None)])


class Table:
    """One column family, protected by the engine's lock."""

    def __init__(self, view: View | None = None) -> None:
        self.owner = object()
        self.view = view or empty_view()
        self.is_shared = True
        self.keys = sum(len(chunk.keys) for chunk in self.view.chunks)

    def share(self) -> View:
        """Return the present content. The next change makes a copy."""
        self.is_shared = True
        return self.view

    def _own(self) -> None:
        """Copy the outer lists after a snapshot. Chunks are copied when they change."""
        self.view = View(self.view.firsts.copy(), self.view.chunks.copy())
        self.owner = object()
        self.is_shared = False

    def _own_chunk(self, at: int) -> _Chunk:
        chunk = self.view.chunks[at]
        if chunk.owner is not self.owner:
            chunk = _Chunk(chunk.keys.copy(), chunk.values.copy(), self.owner)
            self.view.chunks[at] = chunk
        return chunk

    def put(self, key: bytes, value: bytes) -> None:
        """Insert or replace a pair."""
        if self.is_shared:
            self._own()
        at, i = self.view.locate(key)
        chunk = self._own_chunk(at)
        if i < len(chunk.keys) and chunk.keys[i] == key:
            chunk.values[i] = value
            return
        self.keys += 1
        try:
            chunk.keys.insert(i, key)
            chunk.values.insert(i, value)
        except BaseException:
            # Ctrl-C may have come between the two inserts.
            if len(chunk.values) < len(chunk.keys):
                chunk.values.insert(i, value)
            raise
        if len(chunk.keys) > _CHUNK:
            half = _CHUNK // 2
            upper = _Chunk(chunk.keys[half:], chunk.values[half:], self.owner)
            del chunk.keys[half:], chunk.values[half:]
            # Slices are used instead of `insert`, because Ctrl-C may come after any call.
            self.view.chunks[at + 1 : at + 1] = (upper,)
            self.view.firsts[at + 1 : at + 1] = (upper.keys[0],)

    def delete(self, key: bytes) -> None:
        """Delete a key, if it exists."""
        at, i = self.view.locate(key)
        keys = self.view.chunks[at].keys
        if i < len(keys) and keys[i] == key:
            self._cut(at, i, i + 1)

    def delete_range(self, start_key: bytes, end_key: bytes) -> None:
        """Delete the keys from `start_key` to below `end_key` (`b""`: all that follow)."""
        if end_key and start_key >= end_key:
            return
        while True:
            at, i = self.view.locate(start_key)
            keys = self.view.chunks[at].keys
            stop = bisect_left(keys, end_key) if end_key else len(keys)
            if i < stop:
                self._cut(at, i, stop)
                # The chunk may have been removed, so the search starts again.
                continue
            # Nothing here: continue with the next chunk if it starts below the end.
            if at + 1 == len(self.view.firsts) or (end_key and self.view.firsts[at + 1] >= end_key):
                return
            start_key = self.view.firsts[at + 1]

    def _cut(self, at: int, start: int, stop: int) -> None:
        if self.is_shared:
            self._own()
        chunk = self._own_chunk(at)
        del chunk.keys[start:stop], chunk.values[start:stop]
        self.keys -= stop - start
        if not chunk.keys and len(self.view.chunks) > 1:
            del self.view.chunks[at], self.view.firsts[at]
            self.view.firsts[0] = b""


class Cursor:
    """A position in a frozen view: the pair that it has found last."""

    __slots__ = ("_end_key", "_key", "_start_key", "_valid", "_value", "_view")

    def __init__(self, view: View, start_key: bytes, end_key: bytes) -> None:
        self._view = view
        self._start_key = start_key
        self._end_key = end_key
        self._key = self._value = b""
        self._valid = False

    def seek(self, key: bytes) -> bool:
        found = self._view.first(max(key, self._start_key))
        if found is None:
            self._valid = False
        else:
            self._key, self._value = found
            self._valid = not self._end_key or self._key < self._end_key
        return self._valid

    def next(self) -> bool:
        return self._valid and self.seek(self._key + b"\x00")

    def key(self) -> bytes:
        return self._key

    def value(self) -> bytes:
        return self._value


def scan_view(view: View, start_key: bytes, end_key: bytes, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the pairs of a range."""
    return chain.from_iterable(_pairs(_spans(view, start_key, end_key, reverse), reverse))


def _pairs(spans: Iterator[tuple[_Chunk, int, int]], reverse: bool) -> Iterator[Iterator[tuple[bytes, bytes]]]:
    """Iterate over the pairs of each part of a chunk. Nothing is copied, because most callers want only a few."""
    for chunk, start, stop in spans:
        places = range(stop - 1, start - 1, -1) if reverse else range(start, stop)
        yield zip(map(chunk.keys.__getitem__, places), map(chunk.values.__getitem__, places), strict=False)


def _spans(view: View, start_key: bytes, end_key: bytes, reverse: bool) -> Iterator[tuple[_Chunk, int, int]]:
    """Iterate over the chunks of a range, each with the positions at which the range starts and stops in it."""
    first = bisect_right(view.firsts, start_key) - 1
    after = bisect_left(view.firsts, end_key) if end_key else len(view.chunks)
    for at in range(after - 1, first - 1, -1) if reverse else range(first, after):
        chunk = view.chunks[at]
        start = bisect_left(chunk.keys, start_key)
        stop = bisect_left(chunk.keys, end_key) if end_key else len(chunk.keys)
        if start < stop:
            yield chunk, start, stop


def approximate_size(view: View) -> int:
    """Return the size of all pairs, estimated from a sample."""
    total = 0
    for chunk in view.chunks:
        sample = range(0, len(chunk.keys), max(1, len(chunk.keys) // 25))
        sampled = sum(len(chunk.keys[i]) + len(chunk.values[i]) for i in sample)
        total += sampled * len(chunk.keys) // max(1, len(sample))
    return total
