"""How far a log reaches, given its heads and the names of its files.

A head is the only file of a log that changes, so a copy of the folder may have an old one. But each segment of a run
continues the one before it, and has its position in its name. So the files show what an old head would say now.

A segment that the head's `runs` do not include is a leftover if its position is not above the head's. Otherwise:

* If a head lists its run, or has it in its name, that run is read up to its last segment, with a warning. If an earlier
  segment of the run is missing, the log is damaged. An incomplete last segment is left out.
* If no head knows its run, that head was lost. `verify` fails, `restore` warns, and `--skip-damaged` uses the segment.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from pytikv.backup.format.logs import Extent, Head


def furthest(heads: Iterable[Head]) -> Head:
    """Return the head that counts."""
    return max(heads, key=lambda head: (head.position, bool(head.ended), head.is_stopped))


def last_files(extents: Iterable[Extent]) -> dict[str, Extent]:
    """Return the file with the last segment of each run."""
    return {extent.run: extent for extent in sorted(extents, key=lambda one: one.last)}


def continued(heads: Mapping[str, Head], extents: Iterable[Extent]) -> Head:
    """Return the furthest head, moved on to the end of the files. `heads` has each head by the run that wrote it."""
    best, ends = furthest(heads.values()), last_files(extents)
    for run, earlier in _known_runs(heads):
        end = ends.get(run)
        if end is not None and end.position > best.position:
            best = replace(best, position=end.position, runs=[*earlier, (run, end.last + 1)])
    return best


def _known_runs(heads: Mapping[str, Head]) -> Iterator[tuple[str, list[tuple[str, int]]]]:
    """Yield each run whose beginning a head shows, with the runs before it."""
    for own, head in heads.items():
        for at, (run, _) in enumerate(head.runs):
            yield run, head.runs[:at]
        # A head lists its own run only from the first segment on.
        if own not in dict(head.runs):
            yield own, head.runs
