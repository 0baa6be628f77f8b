"""Reads the log in a folder, while a follower may be writing and merging it."""

import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupDamaged
from pytikv.backup.folder.folders import Folder, final_name
from pytikv.backup.format import logs, manifests
from pytikv.backup.format.logs import HEAD_NAME, Extent, Head
from pytikv.backup.format.manifests import NewerFormat
from pytikv.backup.format.parts import MAX_PART_BYTES, as_damage
from pytikv.backup.job import Job, warn
from pytikv.backup.moments import show
from pytikv.backup.plan import log_layout
from pytikv.backup.plan.log_layout import Gap

_ATTEMPTS: Final = 3

OnSegment = Callable[[Extent, bytes], int]
"""A callback that gets each intact segment and returns its number of changes. It raises ValueError for damage."""


class LostCommits(NamedTuple):
    """Commits in `(after, until]` may be lost, because of `problem`."""

    after: int
    until: int
    problem: str


class Reading(NamedTuple):
    """The result of reading a log. `problems` includes damaged files that caused no loss, thanks to another copy."""

    changes: int
    losses: list[LostCommits]
    problems: list[str]


class Log:
    """A reader for the log of the backup `backup_id`. `sizes` is the folder's listing.

    A damaged head raises BackupDamaged. With `may_guess`, the head is instead reconstructed from the file names, and
    `head_problem` says what was wrong. `head` includes segments that were written after the stored head, unless
    `as_stated` is true.
    """

    def __init__(
        self,
        folder: Folder,
        sizes: Mapping[str, int],
        backup_id: str,
        start: int,
        *,
        may_guess: bool = False,
        as_stated: bool = False,
    ) -> None:
        self.folder = folder
        self.start = start
        self.head_problem = ""
        self._id = backup_id
        self._arrange(sizes)
        self.reach = self._find_log_end(may_guess=may_guess)
        self.head = self.reach.stated if as_stated else self.reach.shown
        self.layout = log_layout.layout(self.head, start, self.extents)
        # The head may be newer than the listing, and a listing may miss both a new bundle and its deleted segments.
        for _ in range(_ATTEMPTS - 1):
            if not self.layout.gaps or not self._look_again():
                break

    def _arrange(self, sizes: Mapping[str, int]) -> None:
        found = [extent for name, size in sizes.items() if (extent := logs.extent_of(name, size))]
        self._sizes = sizes
        self._wrong_sizes = {one: f"is damaged: {problem}" for one in found if (problem := logs.size_problem(one))}
        self.extents = [extent for extent in found if extent not in self._wrong_sizes]

    def _look_again(self) -> bool:
        """List the folder again, rebuild the layout, and return True if the listing has changed."""
        before = self._sizes
        self._arrange(self.folder.files())
        self.layout = log_layout.layout(self.head, self.start, self.extents)
        return self._sizes != before

    def _find_log_end(self, *, may_guess: bool) -> LogEnd:
        files = [*self.extents, *self._wrong_sizes]
        try:
            reach = find_log_end(self.folder, self._sizes, self._id, files)
        except (BackupDamaged, NewerFormat) as error:
            # A wrong byte in the number of the format looks like a newer format.
            if not may_guess:
                raise
            self.head_problem = str(error)
        else:
            if not (reach.lost_head and may_guess):
                return reach
            self.head_problem = reach.lost_head
        guess = log_layout.guess_head(self._id, self.start, files)
        return LogEnd(guess, guess)

    @property
    def end(self) -> int:
        """The last timestamp before the first gap in the listed files."""
        return self.layout.gaps[0].after if self.layout.gaps else self.head.position

    @property
    def problem(self) -> str | None:
        """A message about the first missing or damaged file that the listing reveals, or None."""
        if self.layout.gaps:
            return self._loss(self.layout.gaps[0], {}).problem
        return None

    def _loss(self, gap: Gap, damaged: Mapping[Extent, str], inner: Sequence[Extent] = ()) -> LostCommits:
        """Describe the commits that are lost in `gap`. `inner` has salvaged segments, which may narrow it down."""
        later = [one.position for one in (*self.extents, *inner) if one.run == gap.run and one.first > gap.last]
        until = min([gap.until, *later])
        known = {file: f"{self.folder.path(file.file)} {how}" for file, how in self._wrong_sizes.items()} | dict(
            damaged
        )
        for file, problem in known.items():
            if file.run == gap.run and file.first <= gap.first <= file.last:
                return LostCommits(gap.after, until, problem)
        name = self.folder.path(f"log-{gap.run}-{gap.first:09}")
        return LostCommits(gap.after, until, f"{name}-*, a segment of the log, is missing")

    def read(self, ts: int | None, on_segment: OnSegment, job: Job) -> Reading:
        """Call `on_segment` for each intact segment up to `ts` (None: all), in any order and from any thread.

        A file that cannot be read may have been merged meanwhile, so the folder is then listed again for a replacement.
        """
        self._warn_of_end(ts)
        step = job.step("reading the log")
        progress = _Progress(self.folder, on_segment, step)
        while True:
            wanted, gaps = self._still_needed(ts, progress)
            if not wanted:
                break
            if not progress.read(wanted):
                self._look_again()
                if self.layout.gaps:
                    self._look_again()
        damaged = {file: problem for file, problem in progress.failed.items() if file.file in self._sizes}
        losses = [self._loss(gap, damaged, progress.after_damage) for gap in gaps]
        problems = dict.fromkeys([*(loss.problem for loss in losses), *damaged.values(), self.reach.lost_head])
        return Reading(step.report.pairs, losses, list(filter(None, problems)))

    def _warn_of_end(self, ts: int | None) -> None:
        if ts is None or ts >= self.reach.stated.position:
            warn(*self.reach.remarks)
        if ts == self.head.position and self.reach.lost_head:
            warn(f"{self.reach.lost_head}. They are left out: put the file back, or restore with --skip-damaged")

    def _still_needed(self, ts: int | None, progress: _Progress) -> tuple[list[Extent], list[Gap]]:
        """Return the files to read next to reach `ts`, and the gaps that no intact file can fill."""
        untried = [extent for extent in self.extents if extent not in progress.tried]
        files, gaps = log_layout.layout(self.head, self.start, [*progress.sound, *untried])
        gaps = [gap for gap in gaps if ts is None or gap.after < ts]
        # The order of guessed runs is not certain, so none of their files is left out.
        if ts is not None and not self.head_problem:
            files = list(log_layout.needed_for(ts, self.start, files))
        if wanted := [file for file in files if file.file]:
            return wanted, gaps
        # As a last resort, salvage segments from bundles that have the wrong size.
        remains = [file for file in self._wrong_sizes if file.is_bundle and file not in progress.tried]
        return [file for file in remains if any(_overlaps(file, gap) for gap in gaps)], gaps


class _Progress:
    """The state of one `Log.read`: the files tried so far, and the intact segments found in them."""

    def __init__(self, folder: Folder, on_segment: OnSegment, step: Job) -> None:
        self.tried: set[Extent] = set()
        self.failed: dict[Extent, str] = {}
        self.sound: list[Extent] = []
        self.after_damage: list[Extent] = []
        self._folder = folder
        self._on_segment = on_segment
        self._step = step
        self._new: list[Extent] = []

    def read(self, files: list[Extent]) -> bool:
        """Read the segments in `files`, and return True if no file was damaged."""
        self._step.run(self._read_file, files)
        self.tried.update(files)
        self.sound, self._new = log_layout.coalesced([*self.sound, *self._new]), []
        return not any(file in self.failed for file in files)

    def _read_file(self, file: Extent) -> None:
        data = b""
        segments: list[logs.Packed] = []
        with self._noting_damage(file):
            data = self._folder.read(file.file, MAX_PART_BYTES)
            if problem := logs.size_problem(file):
                raise ValueError(problem)
            logs.check_hash(file.file, data)
            segments = logs.segments_in(file, data)
        # Each segment has its own hash, so the others in a damaged bundle are still good.
        if file.is_bundle and file in self.failed:
            segments = list(logs.intact_segments(data))
        self._new.extend(log_layout.coalesced(self._read_segments(file, segments)))

    def _read_segments(self, file: Extent, segments: list[logs.Packed]) -> list[Extent]:
        sound: list[Extent] = []
        changes = 0
        for name, data in segments:
            with self._noting_damage(file):
                logs.check_hash(name, data)
                extent = logs.extent_of(name, 0)
                if extent is None or not _holds(file, extent):
                    raise ValueError("it holds a segment from another place in the log")
                if not any(_holds(known, extent) for known in self.sound):
                    changes += self._on_segment(extent, data)
                if extent.first > (sound[-1].last + 1 if sound else file.first):
                    self.after_damage.append(extent)
                sound.append(extent)
        self._step.advance("txn", changes, 0)
        return sound

    @contextlib.contextmanager
    def _noting_damage(self, file: Extent) -> Iterator[None]:
        try:
            with as_damage(self._folder.path(file.file)):
                yield
        except BackupDamaged as error:
            self.failed.setdefault(file, str(error))


def _overlaps(file: Extent, gap: Gap) -> bool:
    return file.run == gap.run and file.first <= gap.last and gap.first <= file.last


def _holds(outer: Extent, inner: Extent) -> bool:
    return outer.run == inner.run and outer.first <= inner.first and inner.last <= outer.last


# --- heads ------------------------------------------------------------------------------------------------------------
# Reads the heads of a log, and checks them against the other files. `plan/log_layout.py` says why.


class LogEnd(NamedTuple):
    """Where a log ends, according to its heads and according to its files.

    Attributes:
        stated: The furthest head, as it was written.
        shown: That head, extended by the later segments in the folder.
        remarks: Warnings for a restore to `stated.position` or later.
        lost_head: An error message if still later segments are ignored, because their run's head is missing.
    """

    stated: Head
    shown: Head
    remarks: tuple[str, ...] = ()
    lost_head: str = ""


def find_log_end(folder: Folder, names: Collection[str], backup_id: str, extents: Iterable[Extent]) -> LogEnd:
    """Find the end of the log from the heads among `names` and the segment files `extents`. Raises BackupDamaged."""
    heads = _current_heads(folder, names, backup_id)
    stated = log_layout.furthest(heads.values())
    later = [file for file in extents if file.position > stated.position]
    ends = log_layout.last_files(later)
    cut = [file for file in later if file.last == ends[file.run].last and _was_cut_off(folder, file)]
    whole = [file for file in later if file not in cut]
    shown = log_layout.continued(heads, whole)
    remarks = [f"{folder.path(one.file)} is incomplete, and is left out" for one in _after(shown, cut)]
    if shown != stated:
        remarks.append(
            f"the head of the log in {folder} is older than its segments, which reach up to {show(shown.position)} "
            "and are used; if this folder is a copy, its last segments may be missing, so copy log-*.json again"
        )
    return LogEnd(stated, shown, tuple(remarks), _lost_head(folder, _after(shown, whole)))


def _after(head: Head, files: Iterable[Extent]) -> list[Extent]:
    return [file for file in files if file.position > head.position]


def _lost_head(folder: Folder, unplaced: Collection[Extent]) -> str:
    if not unplaced:
        return ""
    last = max(unplaced, key=lambda file: file.position)
    return f"{folder.path(logs.head_name(last.run))} is missing, which lists later segments up to {show(last.position)}"


def _was_cut_off(folder: Folder, file: Extent) -> bool:
    """Return True if a run's last segment is incomplete after an interrupted write, and so was never acknowledged."""
    # A bundle has only segments that were stored before.
    if file.is_bundle:
        return False
    if logs.states_size(file):
        return logs.size_problem(file) is not None
    try:
        logs.check_hash(file.file, folder.read(file.file, MAX_PART_BYTES))
    except ValueError:
        return True
    return False


def _current_heads(folder: Folder, names: Collection[str], backup_id: str) -> Mapping[str, Head]:
    for _ in range(_ATTEMPTS - 1):
        try:
            return _read_heads(folder, names, backup_id)
        except BackupDamaged:
            # A new run deletes the heads of earlier runs.
            names = folder.files()
    return _read_heads(folder, names, backup_id)


def _read_heads(folder: Folder, names: Collection[str], backup_id: str) -> Mapping[str, Head]:
    heads: dict[str, Head] = {}
    for match in filter(None, map(HEAD_NAME.match, names)):
        head = _read_head_or_copy(folder, match.string, names)
        if head.backup != backup_id:
            raise BackupDamaged(f"{folder.path(match.string)} is damaged: it belongs to another backup")
        heads[match["run"]] = head
    if not heads:
        raise BackupDamaged(f"{folder.path('log-*.json')} is missing, which lists the segments of the log")
    return heads


def _read_head_or_copy(folder: Folder, name: str, names: Iterable[str]) -> Head:
    try:
        return _read_head(folder, name)
    except BackupDamaged:
        # Where files cannot be renamed, a temporary copy stays until the head is completely written.
        copies: list[Head] = []
        for other in names:
            if other != name and final_name(other) == name:
                with contextlib.suppress(BackupDamaged):
                    copies.append(_read_head(folder, other))
        if not copies:
            raise
        return log_layout.furthest(copies)


def _read_head(folder: Folder, name: str) -> Head:
    return manifests.decode_head(Head, folder.read(name, MAX_PART_BYTES), folder.path(name))
