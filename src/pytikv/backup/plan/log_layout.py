"""Decides from file names which files make up a log, which are redundant, and which should be merged.

Merging needs no lock, because a file is deleted only after a higher-ranked file with the same segments was read back.
So every segment is always in some file, even if several followers run or one is killed.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from pytikv.backup.format import logs
from pytikv.backup.format.logs import Extent, Head

FANOUT: Final = 64
"""This many files of one level are merged into one file of the next. Each level rewrites a change once."""
BUNDLE_BYTES: Final = 4 << 20


class Gap(NamedTuple):
    """The missing segments `first` to `last` of a follower run. They held commits in `(after, until]`."""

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
    """Return the sort key for extents with a common segment: the widest ranks highest, then one already read."""
    return extent.last, -extent.first, not extent.file, extent.file


def _by_run(extents: Iterable[Extent]) -> dict[str, list[Extent]]:
    """Group extents by follower run. Each list is sorted by first segment, and then by descending rank."""
    runs: dict[str, list[Extent]] = defaultdict(list)
    for extent in sorted(extents, key=lambda one: (-one.first, _rank(one)), reverse=True):
        runs[extent.run].append(extent)
    return runs


def _widest(extents: Sequence[Extent]) -> Iterator[tuple[Extent, list[Extent]]]:
    """Yield each extent that no other contains, with the extents inside it. `extents` is one list from `_by_run`."""
    at = 0
    while at < len(extents):
        end = at + 1
        while end < len(extents) and extents[end].last <= extents[at].last:
            end += 1
        yield extents[at], list(extents[at + 1 : end])
        at = end


def layout(head: Head, start: int, extents: Iterable[Extent]) -> Layout:
    """Put `extents` in the order of the log that `head` describes, and find the gaps. The log begins after `start`."""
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
    """Fill in `until` for a gap at the end of a run, from the next file or else from the head."""
    if gap.until:
        return gap
    later = (file.position for file in files if file.position > gap.after)
    return gap._replace(until=next(later, head.position))


def needed_for(ts: int, start: int, files: Iterable[Extent]) -> Iterator[Extent]:
    """Yield the files that must be read, from the log's `start`, to restore the timestamp `ts`."""
    position = start
    for file in files:
        if position >= ts:
            return
        yield file
        position = file.position


def coalesced(extents: Iterable[Extent]) -> list[Extent]:
    """Merge adjacent or overlapping extents of each run. The results have no file names."""
    found: list[Extent] = []
    for extent in sorted(extents):
        if not found or found[-1].run != extent.run or found[-1].last + 1 < extent.first:
            found.append(logs.joined([extent]))
        elif extent.last > found[-1].last:
            found[-1] = logs.joined([found[-1], extent])
    return found


def guess_head(backup_id: str, start: int, extents: Iterable[Extent]) -> Head:
    """Reconstruct a lost log head from the file names. Files that are missing at the end of a run go unnoticed."""
    runs = sorted(_by_run(extents).values(), key=lambda run: (run[0].position, run[-1].position))
    counts = [(run[0].run, max(extent.last for extent in run) + 1) for run in runs]
    position = max((extent.position for run in runs for extent in run), default=start)
    return Head(backup_id, position, counts)


def leftovers(extents: Iterable[Extent]) -> list[tuple[Extent, list[Extent]]]:
    """Return each file that contains the segments of other files, together with those redundant files."""
    return [(file, inside) for run in _by_run(extents).values() for file, inside in _widest(run) if inside]


def merges(files: Iterable[Extent], open_run: str) -> list[list[Extent]]:
    """Return the groups of log files that should each be merged into a bundle. `open_run` is still being written."""
    found: list[list[Extent]] = []
    for name, run in _by_run(files).items():
        found += [group for group in _closed_groups(run, is_open=name == open_run) if len(group) > 1]
    return found


def _closed_groups(run: Sequence[Extent], *, is_open: bool) -> Iterator[list[Extent]]:
    """Split the files of one run into groups to merge. If the run `is_open`, skip the groups that can still grow."""
    group: list[Extent] = []
    size = 0
    for file in run:
        if group and (size + file.size > BUNDLE_BYTES or file.first > group[-1].last + 1):
            yield group
            group, size = [], 0
        elif group and is_open and _level(file) != _level(group[-1]):
            # A group followed by lower-level files grows when those are merged. One followed by a higher level cannot
            # grow.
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
    """Return the head with the highest position. On a tie, prefer one whose log has ended or stopped."""
    return max(heads, key=lambda head: (head.position, bool(head.ended), head.is_stopped))


def last_files(extents: Iterable[Extent]) -> dict[str, Extent]:
    """Return the file with the last segment of each run."""
    return {extent.run: extent for extent in sorted(extents, key=lambda one: one.last)}


def continued(heads: Mapping[str, Head], extents: Iterable[Extent]) -> Head:
    """Return the furthest head, extended by segments written after it. `heads` maps each run's id to its head."""
    best, ends = furthest(heads.values()), last_files(extents)
    for run, earlier in _known_runs(heads):
        end = ends.get(run)
        if end is not None and end.position > best.position:
            best = replace(best, position=end.position, runs=[*earlier, (run, end.last + 1)])
    return best


def _known_runs(heads: Mapping[str, Head]) -> Iterator[tuple[str, list[tuple[str, int]]]]:
    """Yield each run that a head mentions, with the list of runs that precede it in the log."""
    for own, head in heads.items():
        for at, (run, _) in enumerate(head.runs):
            yield run, head.runs[:at]
        # A head does not list its own run until that run has written a segment.
        if own not in dict(head.runs):
            yield own, head.runs
