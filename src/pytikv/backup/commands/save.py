"""`backup`: save a keyspace into a folder.

The plan is written first and fixes the timestamp and the regions. Each region is saved as a sequence of parts, and the
manifest is written last.
"""

import contextlib
import dataclasses
import datetime
import hashlib
import uuid
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Executor
from functools import partial
from typing import Any, Literal

from msgspec import UNSET
from msgspec.structs import replace

from pytikv._version import __version__
from pytikv.backup.errors import BackupError
from pytikv.backup.folder.chains import (
    Chains,
    ExistingParts,
    FinishedPart,
    RegionRemainder,
    found_by_region,
    parts_ahead,
)
from pytikv.backup.folder.claims import Claim
from pytikv.backup.folder.documents import ManifestWriter, read_outline
from pytikv.backup.folder.encryption import Recipients
from pytikv.backup.folder.folders import Folder
from pytikv.backup.folder.ledger import FolderLedger
from pytikv.backup.folder.volumes import Volume, volumes_of
from pytikv.backup.follow.following import Follower
from pytikv.backup.follow.log_writer import LogWriter
from pytikv.backup.follow_options import Follow, follow_options
from pytikv.backup.format import logs, manifests
from pytikv.backup.format.manifests import MANIFEST, PLAN, BackupPlan, File
from pytikv.backup.format.parts import BackupPart
from pytikv.backup.job import Job, OnProgress, Piece, Report, logger, warn
from pytikv.backup.moments import Moment, to_timestamp
from pytikv.backup.plan.backup_plan import fitting_regions, log_start, plan_to_continue
from pytikv.backup.plan.requests import JOBS, Location, Scope
from pytikv.backup.plan.table_search import lost_sequences, refuse_cut_tables
from pytikv.backup.spans import Kind, Span
from pytikv.backup.store.passes import Steps, run_pass, try_workers
from pytikv.backup.store.reader import Reader, copying
from pytikv.backup.store.stores import Store, collected, open_store, require_past
from pytikv.client.base import ConnectTarget
from pytikv.client.txn.for_tables.barrier import new_owner
from pytikv.errors import InvalidArgument, SnapshotTooOld
from pytikv.types import KeyRange, Timestamp


def backup(
    store: ConnectTarget,
    destination: Location,
    *,
    prefix: bytes | None = None,
    start: bytes | None = None,
    end: bytes | None = None,
    kind: Kind | Literal["auto"] | None = None,
    rate: float | None = None,
    jobs: int = JOBS,
    start_over: bool = False,
    storage_options: Mapping[str, Any] | None = None,
    on_progress: OnProgress | None = None,
    at: Moment | None = None,
    encrypt_to: str | Iterable[str] | None = None,
    follow: bool | Follow = False,
    executor: Executor | None = None,
) -> Report:
    """Save a keyspace while programs use it: transactional data at one timestamp, raw data with its expiry times.

    The same call continues an interrupted backup, at the same timestamp. An encrypted backup begins again instead.
    A backup without any data logs a warning.

    Args:
        store: A URL or an open client of any class.
        destination: A new or empty folder: a path, or a URL of fsspec such as `s3://bucket/name`.
        prefix: Save only the keys with this prefix.
        start: First key, instead of `prefix`.
        end: End of the range (exclusive).
        kind: "txn" or "raw". None: both. API v1 cannot tell them apart, so a URL needs the kind there, and an open
            client stands for its own kind. "auto" is None, except that it takes "txn" there if transactions have
            written to the store, and otherwise "raw". Only an explicit "txn" may leave out raw keys in the range.
        rate: Limit in bytes of keys and values per second.
        jobs: Number of regions that are read at once, 1 to 64.
        start_over: Discard an unfinished backup in the folder instead of continuing that backup.
        storage_options: Arguments for fsspec's file system, such as credentials.
        on_progress: Function that is called with the latest report, from any thread but never twice at once.
        at: Save this past moment: a timestamp, or a datetime with a zone. Raw data has no past, and is left out.
        encrypt_to: Public keys of age or SSH, each of whose identities decrypts the backup. Needs the extra `age`.
        follow: After the full backup, keep writing the commits into the folder's log, for `restore(to=...)`. The call
            returns after `Follow.stop`, and the same call continues the log. Raw data is refused without `kind="txn"`.
        executor: Its workers save the regions, in place of `jobs` threads. They must reach the store and the folder.

    Raises:
        BackupError: The folder holds something else or cannot be written, another backup has taken it over, or the
            store is only half restored.
        ChangesLost: A range delete has removed keys of the backup, or the log cannot go on without a gap.
            Begin a new backup.
        SnapshotTooOld: Garbage collection has passed the backup's timestamp. Start over, or choose a later `at`.
    """
    scope = Scope(prefix=prefix, start=start, end=end, kind=None if kind == "auto" else kind, rate=rate, jobs=jobs)
    options = follow_options(follow)
    ts = None if at is None else to_timestamp(at)
    job = Job(jobs, rate, on_progress, executor)
    recipients = None if encrypt_to is None else Recipients(encrypt_to)
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(Folder(destination, storage_options))
        folder.check_name()
        source = stack.enter_context(open_store(store, must_exist=True))
        scope = _checked_scope(source, scope, is_auto=kind == "auto", is_present=ts is None)
        follower = None if options is None else Follower(source, scope, options, job)
        sizes = {} if follower is None else folder.files()
        job.report.continued = MANIFEST in sizes and (PLAN in sizes or logs.has_log(sizes))
        if not job.report.continued:
            spans = _spans(source, scope.keys, "txn" if follower else scope.kind, ts)
            _save(_Run(folder, source, spans, recipients, job, follower), ts, start_over=start_over)
            sizes = sizes if follower is None else folder.files()
        if follower is not None:
            _follow(folder, sizes, source, follower, recipients, job)
    return job.finish()


def _checked_scope(source: Store, scope: Scope, *, is_auto: bool, is_present: bool) -> Scope:
    """Return the scope with the kind "auto" resolved. Raises BackupError if raw keys would be left out unnoticed."""
    if is_auto:
        scope = dataclasses.replace(scope, kind=source.apparent_kind(scope.keys))
    if is_present:
        source.refuse_unread_raw_keys(scope.kind, scope.keys)
    return scope


def _save(run: _Run, at: Timestamp | None, *, start_over: bool) -> None:
    """Make the full backup, and log a warning if it is empty or lacks indexes or sequences of its tables."""
    try_workers(run.job, [run.source], [run.folder])
    _warn_of_cut_tables(run.source, run.spans)
    run.save(at, start_over=start_over)
    if not run.job.report.pairs:
        problem = f"{run.source} had no data among {' and '.join(map(str, run.spans))}"
        warn(f"THE BACKUP IN {run.folder} IS EMPTY: {problem}. Check the URL, the keyspace and the range")
    warn(*lost_sequences(run.source.scan, run.catalogs, run.spans))


def _follow(
    folder: Folder, sizes: Mapping[str, int], source: Store, follower: Follower, recipients: Recipients | None, job: Job
) -> None:
    """Keep appending commits to the log of the complete backup in `folder`, until the follower is stopped."""
    outline = read_outline(folder)
    label = outline.label
    start = log_start(str(folder), label, source.origin, follower.span, recipients.texts if recipients else [])
    if not logs.has_log(sizes) and not follower.note.register(label.id, start, is_new=False):
        raise BackupError(
            f"{folder} holds a backup that cannot get a log, because it was made without --follow, or a range delete "
            "came after it: use a new folder"
        )
    job.describe(start, outline.files)
    job.report.txn_pairs = sum(file.pairs for file in outline.files)
    job.report.bytes = sum(file.payload for file in outline.files)
    log = LogWriter(folder, sizes, label.id, start, recipients.encrypt if recipients else None)
    parent, name = folder.split()
    series = hashlib.sha256(f"{parent} {label.bounds}".encode()).hexdigest()[:32]
    follower.follow(log, label.id, start, series, name)
    if follower.options.hand_over:
        _hand_over(log, follower)


def _hand_over(log: LogWriter, follower: Follower) -> None:
    """Close a stopped log permanently if a newer backup in the same parent folder replaces it.

    That releases the log's GC barrier, so that garbage collection can advance.
    """
    successor = next(filter(log.is_replaced_by, follower.note.successors()), None)
    if successor is not None:
        log.save("a newer backup beside it has taken over")
        follower.note.release()
        logger.warning(
            "%s is closed permanently, because the newer backup %r in the same parent folder has taken over",
            log,
            successor,
        )


def _spans(source: Store, keys: KeyRange, kind: Kind | None, at: Timestamp | None) -> list[Span]:
    if at is None:
        return source.spans_to_read(kind, keys)
    if kind == "raw":
        raise InvalidArgument(
            "raw data has no old versions, so it cannot be saved as of a past time: leave out --at, or save only "
            "transactional data with --kind txn"
        )
    spans = source.spans_to_read(kind or "txn", keys)
    require_past(source, at)
    if kind is None and source.holds_both and source.has_data(Span("raw", *keys)):
        logger.warning(
            "the raw data of %s is left out, because it has no old versions and so cannot be saved as of a past time",
            source,
        )
    return spans


def _warn_of_cut_tables(source: Store, spans: list[Span]) -> None:
    advice = "save a wider range, or rebuild them after a restore with `pytikv table check --tables MODULE --repair`"
    try:
        refuse_cut_tables(source.scan, spans, advice)
    except BackupError as error:
        # A backup of the rows alone is better than none.
        logger.warning("%s", error)


def _now(precision: str) -> str:
    return datetime.datetime.now(datetime.UTC).isoformat(timespec=precision)


def _save_steps(chains: Chains, ts: int | None, job: Job, stores: Sequence[Store], piece: Piece) -> Steps:
    reader = Reader(stores[0], [piece.span], None if ts is None else Timestamp(ts), job)
    return chains.steps(piece, reader.read)


@dataclasses.dataclass
class _Run:
    """One attempt to write a full backup. Raises BackupError if the folder holds other files or a complete backup."""

    folder: Folder
    source: Store
    spans: list[Span]
    recipients: Recipients | None
    job: Job
    follower: Follower | None

    def __post_init__(self) -> None:
        self._claim = Claim(self.folder)
        self.catalogs: list[bytes] = []

    def save(self, at: Timestamp | None, *, start_over: bool) -> None:
        """Begin or resume the full backup, and write it up to its manifest."""
        plan = self._to_continue(at) if self._claim.is_used and not start_over else None
        self.job.report.continued = plan is not None
        owner = new_owner(at) if plan is None else plan.barrier or ""
        try:
            with copying(self.source, self.spans, "backup", plan.ts if plan else at, self.job, owner) as reader:
                if plan is None:
                    plan = self._begin(reader.ts, owner)
                else:
                    self._resume(plan)
                ledger = FolderLedger(self.folder, plan, is_secret=self.recipients is not None)
                manifest, parts = self._complete(plan, ledger)
                if self.follower is not None:
                    self.follower.note.hold(plan.ts or 0)
        except SnapshotTooOld as error:
            if at is None:
                raise
            raise collected(self.source, at, has_begun=self._claim.is_used or plan is not None) from error
        try:
            self._claim.finish(manifest, parts)
        finally:
            # Remove the ledger even on failure: the folder may have been changed, so the next call must check every
            # file.
            ledger.remove()
        self.job.describe(plan.ts, parts)

    def _complete(self, plan: BackupPlan, ledger: FolderLedger) -> tuple[bytes, Sequence[BackupPart | File]]:
        """Write the parts that the folder still lacks. Return the content of the manifest, and all parts in order."""
        if self.job.report.continued:
            ledger.take_over()
        manifest = ManifestWriter(self.folder, plan, self.recipients)
        *volumes, last = volumes_of(len(plan.regions))
        for volume in volumes:
            manifest.add(self._complete_volume(plan, ledger, volume))
            ledger.close_volume(volume)
        return manifest.finish(self._complete_volume(plan, ledger, last), _now("microseconds"))

    def _complete_volume(self, plan: BackupPlan, ledger: FolderLedger, volume: Volume) -> list[BackupPart]:
        entries = {}
        if volume.number:
            # Let the group in here, because the permissions of the backup's top folder decide who has access.
            volume.within(self.folder).create(0o770)
            entries = volume.entries(self.folder)
        ledger.open_volume(volume, entries)
        # Version 0.4.0 wrote the parts of all regions into the backup's own folder.
        self._write_chains(plan, ledger, volume, found_by_region([*self._claim.parts, *entries]))
        parts = [part for chain in ledger.chains.values() for part in chain]
        if self.job.executor is not None or entries:
            self._claim.remove_temporary_files(volume, parts)
        self.catalogs += [key for part in parts for key in part.catalogs]
        return parts

    def _write_chains(
        self, plan: BackupPlan, ledger: FolderLedger, volume: Volume, found: Mapping[int, ExistingParts]
    ) -> None:
        def count(part: BackupPart) -> None:
            job.report.add(part.span.kind, part.pairs, part.payload)

        def add(link: FinishedPart) -> None:
            ledger.add(link)
            if not link.is_new:
                count(link.part)

        job = self.job
        pieces = []
        for region, chain in ledger.chains.items():
            for part in chain:
                count(part)
            if (rest := ledger.rest(region)) is not None:
                pieces.append((rest, RegionRemainder(region, len(chain), found.get(region, {}))))
        encrypt = self.recipients.encrypt if self.recipients else None
        ahead = parts_ahead(job.jobs, len(pieces)) if job.executor is None else 0
        steps = partial(_save_steps, Chains(self.folder, plan.id, encrypt, ahead, volume.prefix), plan.ts, job)
        run_pass(job, [self.source], steps, pieces, add, opened=[self.folder], ledger=ledger)

    def _to_continue(self, at: Timestamp | None) -> BackupPlan | None:
        """Return the plan of the unfinished backup in the folder, or None if it must restart. Raises BackupError."""
        earlier, is_encrypted = self._claim.earlier_plan(), self.recipients is not None
        origin, folder = self.source.origin, str(self.folder)
        plan = plan_to_continue(folder, earlier, origin, self.spans, at, is_encrypted=is_encrypted)
        if plan is None:
            logger.warning("the encrypted backup in %s was interrupted, and begins again", folder)
        return plan

    def _begin(self, ts: int | None, owner: str) -> BackupPlan:
        origin, regions = self.source.origin, fitting_regions(self.source.regions(self.spans))
        plan = BackupPlan(uuid.uuid4().hex, __version__, _now("seconds"), origin, ts and int(ts), self.spans, regions)
        plan = replace(plan, barrier=owner or UNSET)
        if self.follower is not None:
            if self._claim.is_used:
                with contextlib.suppress(BackupError):
                    self.follower.note.release(self._claim.earlier_plan().id)
            self.follower.note.register(plan.id, ts or 0, is_new=True)
        self._claim.begin(manifests.label(plan, self.recipients.texts) if self.recipients else plan)
        if self.follower is not None:
            self.follower.note.hold(ts or 0)
        return plan

    def _resume(self, plan: BackupPlan) -> None:
        if self.follower is not None and not self.follower.note.register(plan.id, plan.ts or 0, is_new=False):
            raise BackupError(
                f"the unfinished backup in {self.folder} cannot get a log, because it began without --follow, or a "
                "range delete has come since: discard it with --start-over"
            )
        self._claim.resume(plan)
