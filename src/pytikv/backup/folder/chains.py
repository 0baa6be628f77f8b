"""Save each region of a plan as a *chain*: a sequence of parts with adjacent key ranges.

A resumed backup begins where the chains in its ledger end. It verifies and reuses any further parts that the folder
has, and then continues reading from the database.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, NamedTuple

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folder.folders import Folder
from pytikv.backup.format.manifests import PLAN
from pytikv.backup.format.parts import (
    MAX_PART_BYTES,
    PART_NAME,
    BackupPart,
    Block,
    Cipher,
    PartBuilder,
    stem_of,
    unpack,
)
from pytikv.backup.job import BlockOutcome, Piece
from pytikv.backup.spans import Kind, Span

ReadSpan = Callable[[Span], Iterator[Block]]
"""A function that reads a span from the database, block by block."""
ExistingParts = Mapping[str, Sequence[str]]
"""The part files that earlier calls have left for one region, grouped by their names without the hash."""

_MAX_AHEAD: Final = 3


class RegionRemainder(NamedTuple):
    """What is left of a region: its number, the number of its next part, and the files that may be reused."""

    region: int
    first: int
    found: ExistingParts


class FinishedPart(NamedTuple):
    """A finished part, as a step reports it. `is_new` is False if it was reused from an earlier call."""

    region: int
    part: BackupPart
    is_new: bool


def found_by_region(names: Iterable[str]) -> dict[int, ExistingParts]:
    """Group the file names of parts by the number of their region in the plan."""
    found: dict[int, dict[str, list[str]]] = {}
    for name in sorted(names):
        if name.endswith(".zst") and PART_NAME.match(name):
            stem = stem_of(name.rpartition("/")[2])
            found.setdefault(int(stem.split("-")[1]), {}).setdefault(stem, []).append(name)
    return dict(found)


def parts_ahead(jobs: int, regions: int) -> int:
    """Return how many parts of each region to compress and write in the background, to use otherwise idle jobs."""
    return max(min(jobs // max(regions, 1) - 1, _MAX_AHEAD), 0)


class Chains(NamedTuple):
    """Writes the parts of one backup. Up to `ahead` parts of a region are compressed and written in the background."""

    folder: Folder
    backup_id: str
    encrypt: Cipher | None = None
    ahead: int = 0
    prefix: str = ""
    """The path of the volume, which precedes the name of each part."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _in_worker, tuple(self)

    def steps(self, piece: Piece, read: ReadSpan) -> Generator[BlockOutcome]:
        """Save the remainder of a region, and yield the progress. `piece.detail` must be its `RegionRemainder`."""
        rest: Span | None = piece.span
        region, first, found = piece.detail
        number = first + piece.steps
        while rest is not None and (part := self._adopt(found, _stem(rest.kind, region, number), rest)) is not None:
            rest, number = rest.after(part.span.end), number + 1
            yield BlockOutcome(piece.span.kind, 0, 0, rest, FinishedPart(region, part, is_new=False))
        if rest is not None:
            yield from self._extend(region, number, rest, read)

    def _adopt(self, found: ExistingParts, stem: str, rest: Span) -> BackupPart | None:
        """Return an intact part from an earlier call that begins where `rest` does, or None."""
        sound = filter(None, map(self._examine, found.get(stem, ())))
        return next((part for part in sound if part.span.start == rest.start), None)

    def _examine(self, name: str) -> BackupPart | None:
        try:
            return unpack(name, self.folder.read(name, MAX_PART_BYTES), self.backup_id)[0]
        except ValueError, BackupDamaged:
            return None

    def _extend(self, region: int, number: int, rest: Span, read: ReadSpan) -> Iterator[BlockOutcome]:
        def stored(part: BackupPart) -> BlockOutcome:
            return BlockOutcome(rest.kind, 0, 0, rest.after(part.span.end), FinishedPart(region, part, is_new=True))

        pending: deque[Future[BackupPart]] = deque()
        builder = PartBuilder(self.backup_id, rest)
        with ThreadPoolExecutor(max(self.ahead, 1), "pytikv-backup") as pool:
            for block in read(rest):
                builder.add(block)
                step = BlockOutcome(rest.kind, len(block.keys), block.size)
                if builder.is_full or block.end == rest.end:
                    stem = _stem(rest.kind, region, number)
                    if not self.ahead:
                        step = stored(self._store(stem, builder))._replace(pairs=step.pairs, size=step.size)
                    else:
                        if len(pending) == self.ahead:
                            yield stored(pending.popleft().result())
                        pending.append(pool.submit(self._store, stem, builder))
                    builder, number = PartBuilder(self.backup_id, Span(rest.kind, block.end, rest.end)), number + 1
                yield step
        for future in pending:
            yield stored(future.result())

    def _store(self, stem: str, builder: PartBuilder) -> BackupPart:
        part, data = builder.finish(self.prefix + stem, self.encrypt)
        self.folder.write(part.file, data)
        return part


def _in_worker(folder: Folder, backup_id: str, encrypt: Cipher | None, ahead: int, prefix: str) -> Chains:
    """Unpickle `Chains` in a worker. Raises BackupError if the folder's path there is not the caller's folder."""
    with contextlib.ExitStack() as undo:
        undo.callback(folder.close)
        if not folder.has(PLAN):
            raise BackupError(f"a worker does not find the backup that was begun in {folder}: use a shared folder")
        undo.pop_all()
    return Chains(folder, backup_id, encrypt, ahead, prefix)


def _stem(kind: Kind, region: int, number: int) -> str:
    return f"{kind}-{region:06}-{number:06}"
