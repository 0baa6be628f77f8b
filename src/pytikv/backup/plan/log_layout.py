"""Which files make up a log, which are left over, and which should be merged.

One rule makes merging safe without any lock: a file is deleted only after one that *outranks* it was read back. So each
segment is always in some file, whichever followers run and wherever they are killed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from pytikv.backup.format import logs
from pytikv.backup.format.logs import Extent, Head

FANOUT: Final = 64
"""So many files of one level become one of the next. A change is written again for each level."""
BUNDLE_BYTES: Final = 4 << 20


class Gap(NamedTuple):
    """The segments `first` to `last` of a run, which no file holds. They had commits in `(after, until]`."""

    run: str
    first: int
    last: int
    after: int
    until: int


class Layout(NamedTuple):
    """The files of a log in order, and what is missing between them."""

    files: list[Extent]
    gaps: list[Gap]


def _rank(extent: Extent) -> tuple[int, int, bool, str]:
    """Order extents that hold the same segment. The widest wins, then one that has no file because it was read."""
    return extent.last, -extent.first, not extent.file, extent.file


def _by_run(extents: Iterable[Extent]) -> dict[str, list[Extent]]:
    """Group extents, each run in the order of `first`, and with equal `first` by falling rank."""
    runs: dict[str, list[Extent]] = defaultdict(list)
    for extent in sorted(extents, key=lambda one: (-one.first, _rank(one)), reverse=True):
        runs[extent.run].append(extent)
    return runs


def _widest(extents: Sequence[Extent]) -> Iterator[tuple[Extent, list[Extent]]]:
    """Yield each extent that no other contains, with the extents that it contains. `extents` come from `_by_run`."""
    at = 0
    while at < len(extents):
        end = at + 1
        while end < len(extents) and extents[end].last <= extents[at].last:
            end += 1
        yield extents[at], list(extents[at + 1 : end])
        at = end


def layout(head: Head, start: int, extents: Iterable[Extent]) -> Layout:
    """Arrange extents as the log of `head`, which begins after the timestamp `start`."""
    runs = _by_run(extents)
    files: list[Extent] = []
    gaps: list[Gap] = []
    position = start
    for run, count in head.runs:
        due = 0
        for extent, _ in _widest(runs[run]):
            # A run that was replaced may have written more than the head counts.
            if extent.first >= count or due >= count:
                break
            if extent.first > due:
                gaps.append(Gap(run, due, extent.first - 1, position, extent.position))
            files.append(extent)
            due, position = extent.last + 1, max(position, extent.position)
        if due < count:
            gaps.append(Gap(run, due, count - 1, position, 0))
    return Layout(files, [_bounded(gap, files, head) for gap in gaps])


def _bounded(gap: Gap, files: Sequence[Extent], head: Head) -> Gap:
    """Give a gap at the end of a run the position of the next file."""
    if gap.until:
        return gap
    later = (file.position for file in files if file.position > gap.after)
    return gap._replace(until=next(later, head.position))


def needed_for(ts: int, start: int, files: Iterable[Extent]) -> Iterator[Extent]:
    """Yield the first files of a layout, up to the one that completes the moment `ts`."""
    position = start
    for file in files:
        if position >= ts:
            return
        yield file
        position = file.position


def coalesced(extents: Iterable[Extent]) -> list[Extent]:
    """Join extents that touch or overlap, and forget their files."""
    found: list[Extent] = []
    for extent in sorted(extents):
        if not found or found[-1].run != extent.run or found[-1].last + 1 < extent.first:
            found.append(logs.joined([extent]))
        elif extent.last > found[-1].last:
            found[-1] = logs.joined([found[-1], extent])
    return found


def guess_head(backup_id: str, start: int, extents: Iterable[Extent]) -> Head:
    """Return the head that the names of the files suggest. The true one may have listed more."""
    runs = sorted(_by_run(extents).values(), key=lambda run: (run[0].position, run[-1].position))
    counts = [(run[0].run, max(extent.last for extent in run) + 1) for run in runs]
    position = max((extent.position for run in runs for extent in run), default=start)
    return Head(backup_id, position, counts)


def leftovers(extents: Iterable[Extent]) -> list[tuple[Extent, list[Extent]]]:
    """Return each file that makes others redundant, together with those files."""
    return [(file, inside) for run in _by_run(extents).values() for file, inside in _widest(run) if inside]


def merges(files: Iterable[Extent], open_run: str) -> list[list[Extent]]:
    """Return the groups of a layout's files that should each become a bundle. `open_run` will get more segments."""
    found: list[list[Extent]] = []
    for name, run in _by_run(files).items():
        found += [group for group in _closed_groups(run, is_open=name == open_run) if len(group) > 1]
    return found


def _closed_groups(run: Sequence[Extent], *, is_open: bool) -> Iterator[list[Extent]]:
    """Cut a run into groups to merge. In an open run, leave out the groups that can still grow."""
    group: list[Extent] = []
    size = 0
    for file in run:
        if group and (size + file.size > BUNDLE_BYTES or file.first > group[-1].last + 1):
            yield group
            group, size = [], 0
        elif group and is_open and _level(file) != _level(group[-1]):
            # A group that smaller files follow gets its next member from them. One before a larger file is final.
            if _level(file) > _level(group[-1]):
                yield group
            group, size = [], 0
        group.append(file)
        size += file.size
        if len(group) == FANOUT:
            yield group
            group, size = [], 0
    if not is_open:
        yield group


def _level(file: Extent) -> int:
    level, count = 0, file.last - file.first + 1
    while count >= FANOUT:
        level, count = level + 1, count // FANOUT
    return level


# --- log heads --------------------------------------------------------------------------------------------------------
# How far a log reaches, given its heads and the names of its files.
#
# A head is the only file of a log that changes, so a copy of the folder may have an old one. But each segment of a run
# continues the one before it, and has its position in its name. So the files show what an old head would say now.
#
# A segment that the head's `runs` do not include is a leftover if its position is not above the head's. Otherwise:
#
# * If a head lists its run, or has it in its name, that run is read up to its last segment, with a warning. If an
#   earlier segment of the run is missing, the log is damaged. An incomplete last segment is left out.
# * If no head knows its run, that head was lost. `verify` fails, `restore` warns, and `--skip-damaged` uses the
#   segment.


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
