"""`verify`: checks every file of a backup, and compares its pairs with those of a store."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv.backup.archives import Archive, find_manifest
from pytikv.backup.errors import BackupDamaged, VerifyFailed
from pytikv.backup.folders import Folder, Location
from pytikv.backup.job import JOBS, Job, OnProgress, Report
from pytikv.backup.manifests import File, Outline
from pytikv.backup.markers import Markers
from pytikv.backup.parts import Block, Part
from pytikv.backup.reader import BLOCK_PAIRS, Reader, reading
from pytikv.backup.restoring import describe, selected
from pytikv.backup.spans import KIND_NAMES, Kind, Span, chosen_range
from pytikv.backup.stores import open_store
from pytikv.client.base import ConnectTarget
from pytikv.errors import InvalidArgument, format_key
from pytikv.types import EVERYTHING, Timestamp

MAX_PROBLEMS: Final = 100
EXPIRY_SLACK_S: Final = 30
"""Stores take and tell the remaining time, so an expiry time shifts by the duration of the requests."""


def verify(
    source: Location,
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
) -> Report:
    """Read a whole backup and check its hashes, counts and ranges. Return only if all is well.

    The arguments from `prefix` on are those of `restore`.

    Args:
        source: The folder of the backup: a path, or a URL of fsspec.
        against: A URL or an open client. Its present keys, values and expiry times must equal the backup's.
        same_ts: Compare transactional data as of the backup's timestamp. `against` must be the store that was saved.
        identity: The file with the secret key of an encrypted backup. Without it, only the hashes of the whole backup
            can be checked, and the report has `hashes_only`.

    Raises:
        VerifyFailed: Parts are missing or damaged, or the store differs. `problems` names the files and keys.
        BackupError: The folder holds no complete backup, or its manifest cannot be read.
    """
    keys, job = chosen_range(prefix, start, end), Job(jobs, rate, on_progress)
    if same_ts and against is None:
        raise InvalidArgument("a comparison at the same timestamp needs a store to compare against")
    folder = Folder(source, storage_options)
    if identity is None and against is None and kind is None and keys == EVERYTHING:
        found = find_manifest(folder, folder.files())
        if isinstance(found, Outline):
            return _verify_hashes(folder, found, job)
    archive = Archive(folder, identity)
    describe(job.report, archive)
    spans = selected(archive, keys, kind)
    check = _Check(folder, job)
    check.note(archive.manifest.gaps())
    with contextlib.ExitStack() as stack:
        if against is not None:
            store = stack.enter_context(open_store(against, must_exist=True))
            if same_ts and store.origin.identity != archive.plan.origin.identity:
                raise InvalidArgument(f"the backup's timestamp belongs to {archive.plan.origin.url}, not to {store}")
            held = store.spans_to_write(spans, archive.has_data)
            reader = stack.enter_context(reading(store, held, "verify", archive.plan.ts if same_ts else None, job))
            check.readers = {span.kind: reader for span in held}
            check.note(f"the store holds {marker}" for marker in Markers(store, held).find(reader.ts))
        tasks = [
            (part, inside)
            for part in archive.parts
            for span in spans
            if span.kind == part.span.kind and (inside := part.span.within(span.start, span.end))
        ]
        job.expect(tasks)
        job.run(lambda task: check.examine(archive, *task), tasks)
    check.conclude()
    return job.finish()


def _verify_hashes(folder: Folder, outline: Outline, job: Job) -> Report:
    report, check = job.report, _Check(folder, job)
    report.ts = None if outline.label.ts is None else Timestamp(outline.label.ts)
    report.parts, report.stored_bytes = len(outline.files), sum(file.size for file in outline.files)
    report.hashes_only = True
    job.run(check.examine_hash, outline.files)
    check.conclude()
    return job.finish()


class _Check:
    """Collects the problems of all tasks."""

    def __init__(self, folder: Folder, job: Job) -> None:
        self.readers: dict[Kind, Reader] = {}
        self._folder = folder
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

    def examine_hash(self, file: File) -> None:
        try:
            if hashlib.sha256(self._folder.read(file.file, file.size)).hexdigest() != file.sha256:
                raise BackupDamaged(f"{self._folder.path(file.file)} is damaged: its SHA-256 is wrong")
        except BackupDamaged as error:
            self.note([str(error)])
        self._job.advance("txn" if file.file.startswith("txn") else "raw", file.pairs, file.payload)

    def examine(self, archive: Archive, part: Part, span: Span) -> None:
        start = span.start
        try:
            for block in archive.read(part, span):
                if reader := self.readers.get(span.kind):
                    found = reader.read(Span(span.kind, start, block.end), min(len(block.keys) + 1, BLOCK_PAIRS + 1))
                    self.note(
                        f"{KIND_NAMES[span.kind]} key {format_key(key)} {how}"
                        for key, how in _differences(block, found)
                    )
                start = block.end
                self._job.advance(span.kind, len(block.keys), block.size)
        except BackupDamaged as error:
            self.note([str(error)])

    def conclude(self) -> None:
        if self._count:
            more = f", and {self._count - 1:,} more" if self._count > 1 else ""
            message = f"verifying {self._folder} failed: {self._problems[0]}{more}"
            raise VerifyFailed(message, problems=self._problems, count=self._count)


def _entries(block: Block) -> Iterator[tuple[bytes, tuple[bytes, int]]]:
    return zip(block.keys, zip(block.values, block.expires or itertools.repeat(0), strict=False), strict=True)


def _differences(block: Block, found: Iterable[Block]) -> Iterator[tuple[bytes, str]]:
    """Compare a block of the backup with the store's blocks of the same range. Yield each key that differs, and how."""
    saved = dict(_entries(block))
    for key, (value, expires) in itertools.chain.from_iterable(map(_entries, found)):
        entry = saved.pop(key, None)
        if entry is None:
            yield key, "is in the store, but not in the backup"
        elif entry[0] != value:
            yield key, "has another value in the store"
        elif abs(entry[1] - expires) > EXPIRY_SLACK_S:
            yield key, "has another expiry time in the store"
    # Times are whole seconds, so a key may expire up to a second early.
    now = time.time() + 1
    yield from ((key, "is missing in the store") for key, (_, expires) in saved.items() if not 0 < expires <= now)
