"""Runs a handler on each region of a range, several regions at once.

The range is divided in steps of `REGIONS_AHEAD` regions, which limits memory and notices splits and merges. If a region
changes while its handler runs (`RegionStale`), its part is divided again and repeated. So handlers must allow being
called twice for the same keys.

`timeout` limits each step, not the whole task. The first failure cancels the others and is raised, with a note about
the keys. `progress` is valid at any time, also after a failure: continue at its `position`.

Source: client-go txnkv/rangetask/range_task.go.
"""

import dataclasses
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from pytikv.client.requests.by_region import Piece, run_bounded
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.key_errors import user_key
from pytikv.errors import TikvError, format_key

CONCURRENCY: Final = 8
REGIONS_AHEAD: Final = 128


@dataclasses.dataclass(frozen=True, slots=True)
class Progress:
    """Progress of work on a range."""

    regions: int
    """Number of regions that are done."""
    items: int
    """Number of items so far, for example resolved locks or deleted keys."""
    position: bytes | None
    """Key up to which everything is done. None: the whole range."""


Handler = Callable[[Piece, Call], Awaitable[tuple[int, bytes | None]]]
"""Handles a part of the range in one region. Returns the number of items and the key to continue at (None: done). May
raise RegionStale at any time."""
OnProgress = Callable[[Progress], None]


class RangeTask:
    """One run over a range of wire keys. Call `run` once."""

    def __init__(
        self,
        backend: TxnBackend,
        start_key: bytes,
        end_key: bytes,
        handler: Handler,
        *,
        on_progress: OnProgress | None = None,
    ) -> None:
        self._backend = backend
        self._handler = handler
        self._on_progress = on_progress
        self._end_key = end_key
        self._position: bytes | None = start_key if not end_key or start_key < end_key else None
        self._regions = 0
        self._items = 0

    @property
    def progress(self) -> Progress:
        """The progress so far."""
        position = self._position
        return Progress(self._regions, self._items, position and user_key(position, self._backend.codec))

    async def run(self) -> Progress:
        """Run the handler on the whole range. Raises the first region's TikvError."""
        while self._position is not None:
            pieces, rest = await self._next_pieces(self._position)
            jobs = [partial(self._handle, piece) for piece in pieces]
            await run_bounded(self._backend.rt, jobs, CONCURRENCY)
            self._position = rest
            self._tell()
        return self.progress

    async def _next_pieces(self, start_key: bytes) -> tuple[list[Piece], bytes | None]:
        """Return the pieces of the next `REGIONS_AHEAD` regions, and the key after them (None at the end)."""
        pieces: list[Piece] = []
        while len(pieces) < REGIONS_AHEAD:
            piece = await self._backend.first_piece(start_key, self._end_key, self._backend.call())
            pieces.append(piece)
            if not piece.end_key or piece.end_key == self._end_key:
                return pieces, None
            start_key = piece.end_key
        return pieces, start_key

    async def _handle(self, piece: Piece) -> None:
        left = [piece]
        call = self._backend.call()
        try:
            while left:
                part = left.pop()
                try:
                    items, rest = await self._handler(part, call)
                except RegionStale:
                    left += reversed(await self._backend.pieces(part.start_key, part.end_key, call))
                    continue
                # Each step has its own time limit.
                call = self._backend.call()
                self._items += items
                if rest is None:
                    self._regions += 1
                else:
                    left.append(part._replace(start_key=rest))
                if left:
                    self._tell()
        except TikvError as error:
            start, end = self._shown(piece.start_key, "the beginning"), self._shown(piece.end_key, "the end")
            error.add_note(f"while working on the keys from {start} to {end}")
            raise
        self._tell()

    def _shown(self, key: bytes, if_open: str) -> str:
        return format_key(user_key(key, self._backend.codec)) if key else if_open

    def _tell(self) -> None:
        if self._on_progress is not None:
            self._on_progress(self.progress)
