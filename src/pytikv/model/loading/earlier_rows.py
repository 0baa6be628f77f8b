"""What the kept keys tell about the rows of a load's earlier runs: whether they exist, and would be replaced."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final, NamedTuple

from pytikv.client.txn.for_tables.access import backend_of
from pytikv.errors import InvalidArgument
from pytikv.jobs.parts import Part, totals
from pytikv.model.files.file_sets import PartReader, extent_of, left_out_of, rows_of
from pytikv.model.loading.kept_keys import Coverage, StepKeys, keys_of
from pytikv.model.loading.load_options import Load
from pytikv.model.loading.shared_keys import unpack_keys

_SAMPLE_KEYS: Final = 16
"""How many rows of a step are looked up."""
_SAMPLE_STEPS: Final = 256
_COMPARED_ROWS: Final = 1_000_000
"""The keys of so many rows are in memory at once."""


class Sample(NamedTuple):
    """How many rows were looked up, and how many of these are missing. `bad` of all `rows` were never written."""

    size: int
    missing: int
    rows: int
    bad: int

    @property
    def are_some_deleted(self) -> bool:
        """Whether more rows are missing than the bad ones explain."""
        return self.missing > self.bad or self._share_deleted > 0.5

    @property
    def _share_deleted(self) -> float:
        return self.missing / self.size - self.bad / self.rows if self.size else 0


@dataclasses.dataclass
class EarlierRows:
    """The rows before the positions in `parts`. `steps` yields their keys."""

    load: Load
    parts: Sequence[Part]
    steps: Callable[[], AsyncIterator[StepKeys]]

    async def sample(self) -> Sample:
        """Look up some rows, at even distances."""
        known, sums = Coverage(self.parts), totals(self.parts)
        keys, gap = set[bytes](), 0
        async for step in self.steps():
            if known.admit(step):
                gap -= step.end - step.first
                if gap < 0:
                    keys.update(map(self.load.row_key, _spread(unpack_keys(step.keys.packed))))
                    gap = sums["rows"] // _SAMPLE_STEPS
        snapshot, found = await self.load.db.snapshot(cache=False), 0
        # Rows may be large, so only a few are in memory at once.
        rest = iter(sorted(keys))
        while some := list(itertools.islice(rest, _SAMPLE_KEYS)):
            found += len(await snapshot.batch_get(some))
        return Sample(len(keys), len(keys) - found, sums["rows"], sums["bad"])

    async def keep_keys(self, reader: PartReader, earlier: Sequence[Part], new: Sequence[Part]) -> bool:
        """Read the written rows of some `earlier` parts from the `new` ones, and tell whether all keys come again."""
        by_extent = {extent_of(part): part for part in new}
        if any(rows_of(part) and extent_of(part) not in by_extent for part in earlier):
            return False
        sources = {part.number: by_extent[extent_of(part)] for part in earlier if extent_of(part) in by_extent}
        known, rt = Coverage(self.parts), backend_of(self.load.db).rt
        batch, rows, are_kept = list[StepKeys](), 0, True
        async for step in self.steps():
            if are_kept and step.part in sources:
                known.admit(step)
                batch.append(step)
                rows += step.end - step.first
            if rows >= _COMPARED_ROWS:
                are_kept = await rt.run_blocking(self._come_again, reader, sources, batch)
                batch, rows = [], 0
        if not are_kept or any(map(known.missing, earlier)):
            return False
        return await rt.run_blocking(self._come_again, reader, sources, batch)

    def _come_again(self, reader: PartReader, sources: dict[int, Part], steps: list[StepKeys]) -> bool:
        """Compare the keys of some steps. The bookmarks in `sources` follow, for the next steps."""
        with contextlib.suppress(InvalidArgument):
            for number, group in itertools.groupby(sorted(steps), lambda step: step.part):
                part, own = sources[number], list(group)
                first, end = own[0].first, max(step.end for step in own)
                with reader.open(part, first, end) as opened:
                    keys = set(unpack_keys(keys_of(self.load.table.rows, number, first, opened.rows).keys.packed))
                if not all(keys.issuperset(unpack_keys(step.keys.packed)) for step in own):
                    return False
                if opened.bookmark is not None:
                    sources[number] = part._replace(notes={**part.notes, "bookmark": opened.bookmark.at(end)})
            return True
        return False

    def incomplete(self) -> dict[int, str]:
        """Return the parts whose rows lack a value for which the class has a field now, each with such a name."""
        would_load = functools.cache(self.load.release.would_load)
        return {part.number: name for part in self.parts for name in left_out_of(part) if would_load(name)}

    async def redetected(self, reader: PartReader, new: Sequence[Part]) -> dict[int, set[str]]:
        """Return `PartReader.redetected` by the numbers of the parts that have written rows and are affected."""
        by_extent = {extent_of(part): part for part in new}
        begun = [part for part in self.parts if rows_of(part) and extent_of(part) in by_extent]

        def compare() -> dict[int, set[str]]:
            found = {part.number: reader.redetected(part, by_extent[extent_of(part)]) for part in begun}
            return {number: options for number, options in found.items() if options}

        return await backend_of(self.load.db).rt.run_blocking(compare)


def _spread(keys: list[bytes]) -> list[bytes]:
    """Return some keys at even distances, with the first and the last."""
    return keys[:: len(keys) // _SAMPLE_KEYS + 1] + keys[-1:]
