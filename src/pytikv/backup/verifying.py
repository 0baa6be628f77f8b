"""`verify`: checks every file of a backup, and compares its pairs with those of a store."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, Literal, cast

from pytikv.backup.archives import Archive, find_manifest
from pytikv.backup.comparing import both_sides
from pytikv.backup.errors import BackupDamaged, VerifyFailed
from pytikv.backup.folders import Folder, Location, names_store
from pytikv.backup.job import JOBS, Job, OnProgress, Report
from pytikv.backup.logs import Log, Segment, has_log
from pytikv.backup.manifests import File, Outline
from pytikv.backup.markers import Markers
from pytikv.backup.moments import Moment, in_log
from pytikv.backup.parts import Block
from pytikv.backup.reader import BLOCK_PAIRS, Reader, reading
from pytikv.backup.restoring import describe, selected
from pytikv.backup.spans import KIND_NAMES, Kind, Span, chosen_range
from pytikv.backup.stores import open_store
from pytikv.client.base import ConnectTarget
from pytikv.errors import InvalidArgument, format_key
from pytikv.types import EVERYTHING, KeyRange, Timestamp

MAX_PROBLEMS: Final = 100
EXPIRY_SLACK_S: Final = 30
"""Stores take and tell the remaining time, so an expiry time shifts by the duration of the requests."""


def verify(
    source: Location | ConnectTarget,
    against: ConnectTarget | None = None,
    *,
    same_ts: bool = False,
    prefix: bytes | None = None,
    start: bytes | None = None,
    end: bytes | None = None,
    kind: Kind | None = None,
    rate: float | None = None,
    jobs: int = JOBS,
    storage_options: Mapping[str, Any] | None = None,
    on_progress: OnProgress | None = None,
    identity: Location | None = None,
    to: Moment | Literal["latest"] | None = None,
) -> Report:
    """Read a whole backup with its log, and check its hashes, counts and ranges. Return only if all is well.

    The arguments from `prefix` on are those of `restore`.

    Args:
        source: The folder of the backup: a path, or a URL of fsspec. Or a store, to compare its copy `against` with it.
            While the copy follows, the source is read at the copy's position.
        against: A URL or an open client. Its present keys, values and expiry times must equal the backup's.
        same_ts: Compare transactional data as of the backup's timestamp, or of `to`. `against` must be the store that
            was saved.
        identity: The file with the secret key of an encrypted backup. Without it, only the hashes of the whole backup
            can be checked, and the report has `hashes_only`.

    Raises:
        VerifyFailed: Parts are missing or damaged, or the store differs. `problems` names the files and keys.
        BackupError: The folder holds no complete backup, or its manifest cannot be read.
    """
    keys, job = chosen_range(prefix, start, end), Job(jobs, rate, on_progress)
    if same_ts and against is None:
        raise InvalidArgument("a comparison at the same timestamp needs a store to compare against")
    moment = None if to is None else in_log(to)
    if against is not None and names_store(source):
        if same_ts or moment is not None:
            raise InvalidArgument("two stores are compared at the moment that the copy has, so give no other")
        return _compare_stores(cast("ConnectTarget", source), against, keys, kind, job)
    folder = Folder(cast("Location", source), storage_options)
    check = _Check(str(folder), job)
    if identity is None and against is None and kind is None and keys == EVERYTHING and moment is None:
        sizes = folder.files()
        if isinstance(found := find_manifest(folder, sizes), Outline):
            return _verify_hashes(folder, sizes, found, check, job)
    with contextlib.ExitStack() as stack:
        archive = stack.enter_context(contextlib.closing(Archive(folder, identity)))
        check.note(archive.manifest.gaps())
        if moment is None:
            check.examine_log(lambda: archive.log, lambda _, segment: len(archive.changes(segment)))
        else:
            archive.move_to(moment, job)
        describe(job.report, archive)
        spans = selected(archive, keys, kind)
        if against is not None:
            store = stack.enter_context(open_store(against, must_exist=True))
            if same_ts and store.origin.identity != archive.plan.origin.identity:
                raise InvalidArgument(f"the backup's timestamp belongs to {archive.plan.origin.url}, not to {store}")
            held = store.spans_to_write(spans, archive.has_data)
            reader = stack.enter_context(reading(store, held, "verify", archive.ts if same_ts else None, job))
            check.readers = {span.kind: reader for span in held}
            check.note(f"the store holds {marker}" for marker in Markers(store, held).find(reader.ts))
        _examine_parts(archive, spans, check, job)
    return check.conclude()


def _examine_parts(archive: Archive, spans: list[Span], check: _Check, job: Job) -> None:
    tasks = [
        (part, inside)
        for part in archive.parts
        for span in spans
        if span.kind == part.span.kind and (inside := part.span.within(span.start, span.end))
    ]
    if archive.overlay is None:
        job.expect(tasks)
    job.run(lambda task: check.examine(task[1], archive.read(*task)), tasks)


def _verify_hashes(folder: Folder, sizes: Mapping[str, int], outline: Outline, check: _Check, job: Job) -> Report:
    def count(log: Log, segment: Segment) -> int:
        log.check_hash(segment)
        return 0

    report, label = job.report, outline.label
    report.ts = None if label.ts is None else Timestamp(label.ts)
    report.parts, report.stored_bytes = len(outline.files), sum(file.size for file in outline.files)
    report.hashes_only = True
    check.examine_log(lambda: Log(folder, sizes, label.id, label.ts or 0) if has_log(sizes) else None, count)
    job.run(lambda file: check.examine_hash(folder, file), outline.files)
    return check.conclude()


def _compare_stores(source: ConnectTarget, copy: ConnectTarget, keys: KeyRange, kind: Kind | None, job: Job) -> Report:
    with open_store(source, must_exist=True) as origin, open_store(copy, must_exist=True) as store:
        check = _Check(f"the copy in {store}", job, ("source", "copy"))
        with both_sides(origin, store, keys, kind, job) as sides:
            check.readers = {span.kind: sides.copy for span in sides.spans}
            job.run(lambda span: check.examine(span, sides.source.read(span)), origin.regions(sides.spans))
    return check.conclude()


class _Check:
    """Collects the problems of all tasks. `sides` names what is read, and what it is compared with."""

    def __init__(self, subject: str, job: Job, sides: tuple[str, str] = ("backup", "store")) -> None:
        self.readers: dict[Kind, Reader] = {}
        self._subject = subject
        self._sides = sides
        self._job = job
        self._lock = threading.Lock()
        self._problems: list[str] = []
        self._count = 0

    def note(self, problems: Iterable[str]) -> None:
        for problem in problems:
            with self._lock:
                self._count += 1
                if len(self._problems) < MAX_PROBLEMS:
                    self._problems.append(problem)

    def examine_log(self, open_log: Callable[[], Log | None], count: Callable[[Log, Segment], int]) -> None:
        """`count` checks a segment, and returns the number of its changes."""

        def examine(segment: Segment) -> None:
            try:
                step.advance("txn", count(log, segment), 0)
            except BackupDamaged as error:
                self.note([str(error)])

        try:
            if (found := open_log()) is None:
                return
        except BackupDamaged as error:
            return self.note([str(error)])
        log, step = found, self._job.step("reading the log")
        self.note(filter(None, [log.missing]))
        step.run(examine, log.segments)
        self._job.report.position, self._job.report.changes = Timestamp(log.end), step.report.pairs

    def examine_hash(self, folder: Folder, file: File) -> None:
        try:
            if hashlib.sha256(folder.read(file.file, file.size)).hexdigest() != file.sha256:
                raise BackupDamaged(f"{folder.path(file.file)} is damaged: its SHA-256 is wrong")
        except BackupDamaged as error:
            self.note([str(error)])
        self._job.advance("txn" if file.file.startswith("txn") else "raw", file.pairs, file.payload)

    def examine(self, span: Span, blocks: Iterable[Block]) -> None:
        start = span.start
        try:
            for block in blocks:
                if reader := self.readers.get(span.kind):
                    found = reader.read(Span(span.kind, start, block.end), min(len(block.keys) + 1, BLOCK_PAIRS + 1))
                    self.note(
                        f"{KIND_NAMES[span.kind]} key {format_key(key)} {how}"
                        for key, how in _differences(block, found, *self._sides)
                    )
                start = block.end
                self._job.advance(span.kind, len(block.keys), block.size)
        except BackupDamaged as error:
            self.note([str(error)])

    def conclude(self) -> Report:
        if self._count:
            more = f", and {self._count - 1:,} more" if self._count > 1 else ""
            message = f"verifying {self._subject} failed: {self._problems[0]}{more}"
            raise VerifyFailed(message, problems=self._problems, count=self._count)
        return self._job.finish()


def _entries(block: Block) -> Iterator[tuple[bytes, tuple[bytes, int]]]:
    return zip(block.keys, zip(block.values, block.expires or itertools.repeat(0), strict=False), strict=True)


def _differences(block: Block, found: Iterable[Block], ours: str, theirs: str) -> Iterator[tuple[bytes, str]]:
    """Compare a block of the backup with the store's blocks of the same range. Yield each key that differs, and how."""
    saved = dict(_entries(block))
    for key, (value, expires) in itertools.chain.from_iterable(map(_entries, found)):
        entry = saved.pop(key, None)
        if entry is None:
            yield key, f"is in the {theirs}, but not in the {ours}"
        elif entry[0] != value:
            yield key, f"has another value in the {theirs}"
        elif abs(entry[1] - expires) > EXPIRY_SLACK_S:
            yield key, f"has another expiry time in the {theirs}"
    # Times are whole seconds, so a key may expire up to a second early.
    now = time.time() + 1
    yield from ((key, f"is missing in the {theirs}") for key, (_, expires) in saved.items() if not 0 < expires <= now)
