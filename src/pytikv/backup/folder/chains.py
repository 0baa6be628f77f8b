"""Writes each region of a plan as a chain of parts.

A run that continues checks the parts that exist, and reads on where each chain ends.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final

from pytikv.backup.errors import BackupDamaged
from pytikv.backup.folder.folders import Folder
from pytikv.backup.format.manifests import Plan
from pytikv.backup.format.parts import MAX_PART_BYTES, Block, Cipher, Part, PartBuilder, stem_of, unpack
from pytikv.backup.job import Job
from pytikv.backup.spans import Span

ReadSpan = Callable[[Span], Iterator[Block]]
"""Iterates over the blocks of a span of the source."""

_MAX_AHEAD: Final = 3


class Chains:
    """The parts of each region of a plan, by the region's position."""

    def __init__(self, folder: Folder, plan: Plan, read: ReadSpan, job: Job, encrypt: Cipher | None) -> None:
        self._folder = folder
        self._plan = plan
        self._read_span = read
        self._job = job
        self._encrypt = encrypt
        self._parts: list[list[Part]] = [[] for _ in plan.regions]

    def complete(self, names: Iterable[str]) -> list[Part]:
        """Write what the files `names` do not hold yet. Return all parts in order."""
        by_stem: dict[str, list[str]] = defaultdict(list)
        for name in sorted(names):
            by_stem[stem_of(name)].append(name)
        regions = range(len(self._parts))
        if by_stem:
            self._job.run(lambda region: self._adopt(region, by_stem), regions)
        for part in self._all():
            self._job.report.add(part.span.kind, part.pairs, part.payload)
        left = [(region, rest) for region in regions if (rest := self._rest(region))]
        # Jobs that have no region of their own compress and write parts, while the next parts are read.
        ahead = min(self._job.jobs // max(len(left), 1) - 1, _MAX_AHEAD)
        self._job.run(lambda task: self._extend(*task, ahead), left)
        return self._all()

    def _all(self) -> list[Part]:
        return [part for chain in self._parts for part in chain]

    def _stem(self, region: int, number: int) -> str:
        return f"{self._plan.regions[region].kind}-{region:06}-{number:06}"

    def _rest(self, region: int) -> Span | None:
        span, chain = self._plan.regions[region], self._parts[region]
        if not chain:
            return span
        return span.after(chain[-1].span.end)

    def _adopt(self, region: int, by_stem: Mapping[str, list[str]]) -> None:
        """Add the sound parts of earlier runs to a chain, as far as they follow each other."""
        while (rest := self._rest(region)) is not None:
            names = by_stem.get(self._stem(region, len(self._parts[region])), ())
            sound = filter(None, map(self._examine, names))
            part = next((part for part in sound if part.span.start == rest.start), None)
            if part is None:
                return
            self._parts[region].append(part)
            # This ends the task if another task has failed.
            self._job.advance(rest.kind, 0, 0)

    def _examine(self, name: str) -> Part | None:
        try:
            return unpack(name, self._folder.read(name, MAX_PART_BYTES), self._plan.id)[0]
        except (ValueError, BackupDamaged):
            return None

    def _extend(self, region: int, rest: Span, ahead: int) -> None:
        """Read the rest of a region. Up to `ahead` parts are stored in the background meanwhile."""
        chain = self._parts[region]
        pending: deque[Future[Part]] = deque()
        with ThreadPoolExecutor(max(ahead, 1), "pytikv-backup") as pool:
            for number, builder in enumerate(self._read(rest), len(chain)):
                if ahead < 1:
                    chain.append(self._store(self._stem(region, number), builder))
                    continue
                if len(pending) == ahead:
                    chain.append(pending.popleft().result())
                pending.append(pool.submit(self._store, self._stem(region, number), builder))
        chain += [future.result() for future in pending]

    def _read(self, rest: Span) -> Iterator[PartBuilder]:
        builder = PartBuilder(self._plan.id, rest)
        for block in self._read_span(rest):
            builder.add(block)
            if builder.is_full or block.end == rest.end:
                yield builder
                builder = PartBuilder(self._plan.id, Span(rest.kind, block.end, rest.end))
            self._job.advance(rest.kind, len(block.keys), block.size)

    def _store(self, stem: str, builder: PartBuilder) -> Part:
        part, data = builder.finish(stem, self._encrypt)
        self._folder.write(part.file, data)
        return part
