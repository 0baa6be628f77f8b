"""`verify`: check every file of a backup, and optionally compare its data with a database."""

import contextlib
import hashlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal, cast

from pytikv.backup.errors import BackupDamaged, VerifyFailed
from pytikv.backup.folder.archives import Archive
from pytikv.backup.folder.documents import find_manifest, outline_of
from pytikv.backup.folder.folders import Folder, names_store
from pytikv.backup.folder.log_reader import Log, OnSegment
from pytikv.backup.format.logs import has_log
from pytikv.backup.format.manifests import File, Outline, is_encrypted
from pytikv.backup.format.parts import Block
from pytikv.backup.job import Job, OnProgress, Report, warn
from pytikv.backup.moments import LogMoment, Moment, check_log_moment, show
from pytikv.backup.plan.requests import JOBS, Location, Scope
from pytikv.backup.plan.restore_plan import moment_in, selected
from pytikv.backup.spans import KIND_NAMES, Kind, Span
from pytikv.backup.store.comparing import both_sides, compare
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.reader import Reader, reading
from pytikv.backup.store.stores import open_store
from pytikv.backup.waves import reiterable
from pytikv.client.base import ConnectTarget
from pytikv.errors import InvalidArgument, format_key
from pytikv.rt.locks import OuterMutex
from pytikv.types import EVERYTHING, KeyRange, Timestamp

MAX_PROBLEMS: Final = 100
OnProblem = Callable[[str], object]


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
    to: Moment | Literal["latest", "backup"] | None = None,
    on_problem: OnProblem | None = None,
) -> Report:
    """Read a whole backup with its log, and check its hashes, counts and ranges. Return only if all is well.

    Arguments that `restore` also takes have the same meaning here.

    Args:
        source: The folder of the backup: a path, or a URL of fsspec. Or a store, to compare its copy `against` with it.
            While the copy follows, the source is read at the copy's position.
        against: A URL or an open client. Its present keys, values and expiry times must equal the backup's, by
            default at the end of the backup's log.
        same_ts: Read the store's transactional data as of the compared moment. `against` must be the store that was
            saved.
        identity: The file with the secret key of an encrypted backup. Without it, only the hashes of the whole backup
            can be checked, and the report has `hashes_only`.
        on_problem: Called with each problem when it is found, from one thread at a time. The error keeps the first 100.

    Raises:
        VerifyFailed: Parts are missing or damaged, or the store differs. `problems` names the files and keys.
        BackupError: The folder holds no complete backup, or its manifest cannot be read.
    """
    scope = Scope(prefix=prefix, start=start, end=end, kind=kind, rate=rate, jobs=jobs)
    if same_ts and against is None:
        raise InvalidArgument("--same-ts compares the backup with a database: name that database with --against")
    check_log_moment(to)
    job = Job(jobs, rate, on_progress)
    if against is not None and names_store(source):
        if same_ts or to is not None:
            raise InvalidArgument(
                "two databases are always compared at the copy's current position: leave out --same-ts and --to"
            )
        return _compare_stores(cast("ConnectTarget", source), against, scope.keys, kind, job, on_problem)
    with Folder(cast("Location", source), storage_options) as folder:
        check = _Check(str(folder), job, on_problem)
        needs_contents = any(given is not None for given in (identity, against, to, kind))
        if not needs_contents and scope.keys == EVERYTHING:
            sizes = folder.files()
            if is_encrypted(found := find_manifest(folder, sizes)):
                return _verify_hashes(folder, sizes, outline_of(folder, found), check)
        with contextlib.closing(Archive(folder, identity, job)) as archive:
            if to is None and against is not None and archive.has_log:
                _verify_end_of_log(archive, scope, against, check, same_ts=same_ts)
            else:
                _verify_contents(archive, scope, against, None if to == "backup" else to, check, same_ts=same_ts)
    return check.conclude()


def _verify_end_of_log(archive: Archive, scope: Scope, against: ConnectTarget, check: _Check, *, same_ts: bool) -> None:
    try:
        _verify_contents(archive, scope, against, "latest", check, same_ts=same_ts)
    except BackupDamaged as error:
        check.note([str(error)])
    else:
        report = check.job.report
        report.position = report.ts
        check.advice = (
            f"the store was compared with the end of the backup's log, {show(report.ts or 0)}. If it was restored to "
            "another moment, or the log has grown since, give the moment of the restore with --to"
        )


def _verify_contents(
    archive: Archive, scope: Scope, against: ConnectTarget | None, to: LogMoment | None, check: _Check, *, same_ts: bool
) -> None:
    check.note(archive.manifest.gaps())
    ts = archive.ts
    if to is not None:
        moment = moment_in(to, str(archive.folder), archive.log_facts())
        warn(moment.warning)
        ts = moment.ts
    spans = selected(str(archive.folder), archive.plan, scope)
    with contextlib.ExitStack() as stack:
        # Set the GC barrier first, because reading the log may take longer than the GC life time.
        if against is not None:
            store = stack.enter_context(open_store(against, must_exist=True))
            if same_ts and store.origin.identity != archive.plan.origin.identity:
                raise InvalidArgument(f"the backup's timestamp belongs to {archive.plan.origin.url}, not to {store}")
            held = store.spans_to_write(spans, archive.has_data)
            reader = stack.enter_context(reading(store, held, "verify", ts if same_ts else None, check.job))
            check.readers = {span.kind: reader for span in held}
            check.note(f"the store holds {marker}" for marker in Markers(store, held).find(reader.ts))
        if to is not None:
            archive.move_to(ts or 0)
        else:
            check.examine_log(lambda: archive.log, archive.count_changes)
        _examine_parts(archive, spans, check)


def _examine_parts(archive: Archive, spans: list[Span], check: _Check) -> None:
    check.job.describe(archive.ts, archive.parts)
    tasks = reiterable(
        lambda: ((part, inside) for part in archive.parts for span in spans if (inside := span.overlap(part.span)))
    )
    if archive.overlay is None:
        check.job.expect(tasks)
    check.job.run(lambda task: check.examine(task[1], archive.read(*task)), tasks)


def _verify_hashes(folder: Folder, sizes: Mapping[str, int], outline: Outline, check: _Check) -> Report:
    label, job = outline.label, check.job
    job.describe(label.ts, outline.files)
    job.report.hashes_only = True
    check.examine_log(lambda: Log(folder, sizes, label.id, label.ts or 0) if has_log(sizes) else None, lambda *_: 0)
    job.run(lambda file: check.examine_hash(folder, file), outline.files)
    return check.conclude()


def _compare_stores(
    source: ConnectTarget,
    copy: ConnectTarget,
    keys: KeyRange,
    kind: Kind | None,
    job: Job,
    on_problem: OnProblem | None,
) -> Report:
    with open_store(source, must_exist=True) as origin, open_store(copy, must_exist=True) as store:
        if origin.origin == store.origin:
            raise InvalidArgument(
                f"the source and the copy are both {store}: give the source first, and its copy with --against"
            )
        check = _Check(f"the copy in {store}", job, on_problem, ("source", "copy"))
        with both_sides(origin, store, keys, kind, job) as (original, copied):
            check.readers = {span.kind: copied for span in original.spans}
            job.run(lambda span: check.examine(span, original.read(span)), origin.regions(original.spans))
    return check.conclude()


class _Check:
    """Collects the problems that the tasks of one `verify` find. `sides` names the two compared things in messages."""

    def __init__(
        self, subject: str, job: Job, on_problem: OnProblem | None, sides: tuple[str, str] = ("backup", "store")
    ) -> None:
        self.readers: dict[Kind, Reader] = {}
        self.advice = ""
        """A note for the error, which names a harmless cause that the problems may have."""
        self._subject = subject
        self._sides = sides
        self.job = job
        self._lock = OuterMutex()
        self._problems: list[str] = []
        self._count = 0
        self._on_problem = on_problem

    def note(self, problems: Iterable[str]) -> None:
        for problem in problems:
            with self._lock:
                self._count += 1
                if self._on_problem is not None:
                    self._on_problem(problem)
                if len(self._problems) < MAX_PROBLEMS:
                    self._problems.append(problem)

    def examine_log(self, open_log: Callable[[], Log | None], count: OnSegment) -> None:
        try:
            if (log := open_log()) is None:
                return
        except BackupDamaged as error:
            return self.note([str(error)])
        found = log.read(None, count, self.job)
        self.note(found.problems)
        self.job.report.position, self.job.report.changes = Timestamp(log.head.position), found.changes

    def examine_hash(self, folder: Folder, file: File) -> None:
        try:
            if hashlib.sha256(folder.read(file.file, file.size)).hexdigest() != file.sha256:
                raise BackupDamaged(f"{folder.path(file.file)} is damaged: its SHA-256 is wrong")
        except BackupDamaged as error:
            self.note([str(error)])
        self.job.advance("txn" if "txn-" in file.file else "raw", file.pairs, file.payload)

    def examine(self, span: Span, blocks: Iterable[Block]) -> None:
        try:
            found = compare(span, blocks, self.readers.get(span.kind), self.job, self._sides)
            self.note(f"{KIND_NAMES[span.kind]} key {format_key(key)} {how}" for key, how in found)
        except BackupDamaged as error:
            self.note([str(error)])

    def conclude(self) -> Report:
        if self._count:
            more = f", and {self._count - 1:,} more" if self._count > 1 else ""
            message = f"verifying {self._subject} failed: {self._problems[0]}{more}"
            error = VerifyFailed(message, problems=self._problems, count=self._count)
            if self.advice:
                error.add_note(self.advice)
            raise error
        return self.job.finish()
