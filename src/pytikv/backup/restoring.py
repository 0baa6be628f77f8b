"""`restore`: from a folder into an empty range of a store."""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, Literal, TypeVar

from pytikv.backup.archives import Archive
from pytikv.backup.errors import BackupDamaged, BackupError, PartsLost
from pytikv.backup.folders import Folder, Location
from pytikv.backup.job import JOBS, Job, OnProgress, Report
from pytikv.backup.markers import RESERVED, Unfinished, unfinished
from pytikv.backup.moments import Moment, in_log, show
from pytikv.backup.reader import BLOCK_BYTES
from pytikv.backup.routes import Route, Source, Task
from pytikv.backup.spans import Kind, Span, chosen_range, joined
from pytikv.backup.stores import Store, check_kind, open_store
from pytikv.backup.table_search import refuse_cut_tables, tables_in
from pytikv.backup.tables import Tables, new_names
from pytikv.backup.writer import FOR_DAMAGE, LARGE_AT_ONCE, Writer
from pytikv.client.base import ConnectTarget
from pytikv.client.watch.options import check_flag
from pytikv.errors import InvalidArgument
from pytikv.types import KeyRange, Timestamp

T = TypeVar("T")

REGION_BYTES: Final = 64 << 20
REGION_PAIRS: Final = 500_000
"""A restore makes regions of at most about this size. TiKV would split them at 1.5 times 96 MiB or 960,000 keys."""
_FOR_CUT_TABLE: Final = (
    "restore it with --table {name}, or add --allow-partial and then run `pytikv table check --repair`"
)

logger: Final = logging.getLogger("pytikv.backup")


def restore(
    source: Location,
    store: ConnectTarget,
    *,
    prefix: bytes | None = None,
    start: bytes | None = None,
    end: bytes | None = None,
    kind: Kind | None = None,
    rate: float | None = None,
    jobs: int = JOBS,
    start_over: bool = False,
    storage_options: Mapping[str, Any] | None = None,
    on_progress: OnProgress | None = None,
    tables: Sequence[str] | None = None,
    rename: Mapping[str, str] | None = None,
    replace: bool = False,
    skip_damaged: bool = False,
    identity: Location | None = None,
    allow_partial: bool = False,
    to: Moment | Literal["latest"] | None = None,
) -> Report:
    """Write a backup into a store that has no data in the backup's range. No program may use that range meanwhile.

    A restore is not atomic. The function `unfinished` reports an incomplete restore, and repeating the call continues
    that restore.

    Args:
        source: The folder of the backup: a path, or a URL of fsspec.
        store: A URL or an open client of any class.
        prefix: Restore only the keys with this prefix. With `tables`: their prefix, if the name alone is ambiguous.
        start: First key, instead of `prefix`.
        end: End of the range (exclusive).
        kind: Restore only "txn" or "raw". A store with API v1 holds only one kind.
        rate: Limit in bytes of keys and values per second.
        jobs: Number of parts that are written at once, 1 to 64. Fewer if the values have megabytes.
        start_over: First delete all data in the ranges of unfinished restores and copies that are in the way.
        storage_options: Arguments for fsspec's file system, such as credentials.
        on_progress: Function that is called with the latest report, from any thread but never twice at once.
        tables: Restore only these tables, with their indexes and descriptions. Programs may go on using the rest of
            the store. Sequences move forward if they are behind the backup's, and never back.
        rename: New names for some of `tables`. A table with text keys gets no indexes under a new name.
        replace: First delete the data in the range, or in the tables. The backup is checked before that.
        skip_damaged: Restore all sound parts, and raise PartsLost at the end if there are others.
        identity: For an encrypted backup: the path of an age identity file, or the secret key itself.
        allow_partial: Restore a range although it has only a part of a table. That table then needs a repair.
        to: Restore this moment of the backup's log: a timestamp, a datetime with a zone, or "latest" for its end.

    Raises:
        BackupDamaged: A file is missing or damaged. Nothing of a damaged part is written.
        RangeChanged: Another program has written into the range. The restore overwrites none of that.
        TakenOver: Another run has continued or discarded this one.
        BackupError: The range has data, the store cannot hold the backup's data, its clock is behind the backup, or
            the log does not cover `to`.
    """
    keys, job = chosen_range(prefix, start, end), Job(jobs, rate, on_progress)
    names = new_names(tables, rename)
    check_flag("replace", replace)
    check_flag("skip_damaged", skip_damaged)
    check_flag("allow_partial", allow_partial)
    if names and (start is not None or end is not None or kind not in (None, "txn")):
        raise InvalidArgument("a table is restored as a whole, so give no start, end or kind with it")
    with _opening(Folder(source, storage_options), identity, job, to, skip_damaged=skip_damaged) as run:
        run.choose_moment(store, names, start_over=start_over)
        with _advising_on_damage():
            run.choose_tables(names, prefix) if names else run.choose_range(keys, kind, allow_partial=allow_partial)
        return run.into(store, start_over=start_over, replace=replace)


@contextlib.contextmanager
def _opening(
    folder: Folder, identity: Location | None, job: Job, to: Moment | Literal["latest"] | None, *, skip_damaged: bool
) -> Iterator[_Restore]:
    moment = None if to is None else in_log(to)
    with contextlib.closing(Archive(folder, identity)) as archive:
        archive.require([])
        yield _Restore(Source(archive, skip_damaged=skip_damaged), job, moment)


def _warn_of_log(archive: Archive) -> None:
    with contextlib.suppress(BackupError):
        if archive.log is not None:
            logger.warning(
                "this restores the full backup of %s; --to latest would add its log up to %s",
                *(show(archive.log.start), show(archive.log.end)),
            )


def _refuse_own_deletes(archive: Archive, target: Store) -> None:
    """After an interruption, the end of a log that follows the target would have the deletes of this restore."""
    if target.origin.identity == archive.plan.origin.identity and archive.log and not archive.log.head.ended:
        raise BackupError(f"the log follows {target}, so name the moment that replaces its data: --to {archive.ts}")


def _begun(archive: Archive, store: ConnectTarget, names: Mapping[str, str]) -> Unfinished | None:
    """Return an unfinished restore of these tables from this log. The end of the log may have moved since."""
    for marker in unfinished(store, kind="txn"):
        if marker.identity.startswith(f"{archive.plan.id}@") and set(marker.tables) == set(names.values()):
            return marker
    return None


@contextlib.contextmanager
def _advising_on_damage() -> Iterator[None]:
    try:
        yield
    except BackupDamaged as error:
        raise BackupDamaged(f"{error}. Nothing was written: {FOR_DAMAGE}") from None


class _Restore:
    """The steps of `restore`. Only `write` changes the store."""

    def __init__(self, source: Source, job: Job, moment: Timestamp | Literal["latest"] | None) -> None:
        self._moment: Timestamp | Literal["latest"] | None = moment
        self._begun: Unfinished | None = None
        self._source = source
        self._archive = source.archive
        self._job = job
        self._tables: Tables | None = None
        self._routes: list[Route] = []
        self._tasks: list[Task] = []

    def choose_moment(self, store: ConnectTarget, names: Mapping[str, str], *, start_over: bool) -> None:
        if self._moment is None:
            return _warn_of_log(self._archive)
        if self._moment == "latest" and not start_over:
            self._begun = _begun(self._archive, store, names)
        return self._archive.move_to(Timestamp(self._begun.ts or 0) if self._begun else self._moment, self._job)

    def choose_range(self, keys: KeyRange, kind: Kind | None, *, allow_partial: bool) -> None:
        spans = selected(self._archive, keys, kind)
        if not allow_partial and spans != [span for span in self._archive.plan.spans if kind in (None, span.kind)]:
            refuse_cut_tables(self._source.scan, spans, _FOR_CUT_TABLE)
        self._routes = [Route(span) for span in spans]
        self._source.require(self._routes)

    def choose_tables(self, names: Mapping[str, str], prefix: bytes | None) -> None:
        self._tables = Tables(self._source, names, prefix)
        self._routes = [route for move in self._tables.moves for route in move.routes]
        self._source.require(self._routes)
        for task in self._source.tasks(self._tables.extras):
            self._source.check(task)

    def into(self, store: ConnectTarget, *, start_over: bool, replace: bool) -> Report:
        """Write what was chosen."""
        with open_store(store, must_exist=False) as target:
            if self._moment == "latest" and self._begun is None and (replace or start_over):
                _refuse_own_deletes(self._archive, target)
            with _advising_on_damage():
                writer = self.prepare(target, start_over=start_over, replace=replace)
            if self._begun is not None and not writer.continues:
                advice = "finish it first, or give --to a time instead of latest"
                raise BackupError(f"{target} holds {self._begun}: {advice}")
            with writer:
                self.write(writer)
        return self.result()

    def prepare(self, target: Store, *, start_over: bool, replace: bool) -> Writer:
        """Return the writer, after all checks that are possible beforehand."""
        source = self._source
        wanted = self._marker(target)
        clears = wanted.spans if replace else []
        if self._tables is not None:
            clears = self._tables.clears(target, replace=replace)
        writer = Writer(target, wanted, self._job, start_over=start_over, clears=clears)
        if self._archive.overlay is not None:
            writer.again += f" --to {self._archive.ts}"
        self._tasks = [
            task._replace(span=span) for task in source.tasks(self._routes) for span in writer.left(task.span)
        ]
        writer.refuse_expiry(block for task in self._tasks if task.part.expiring for block in source.read(task))
        writer.refuse_changes((task.span, source.read(task)) for task in self._tasks)
        # Data is deleted only for a backup that can take its place, and one with reserved keys is refused at once.
        would_delete = writer.would_delete()
        urgent = [task for task in self._tasks if would_delete or any(map(task.span.overlaps, RESERVED))]
        if any(part.payload > part.pairs * BLOCK_BYTES for part in self._archive.parts):
            self._job.jobs = min(self._job.jobs, LARGE_AT_ONCE)
        self._check(urgent)
        return writer

    def _check(self, tasks: Sequence[Task]) -> None:
        def check(task: Task) -> None:
            self._source.check(task)
            step.advance(task.span.kind, task.part.pairs, 0)

        step = self._job.step("reading the backup")
        step.run(check, tasks)

    def _marker(self, target: Store) -> Unfinished:
        """Return the description of the run. Of the routes, only those stay that go into this store."""
        folder, backup_id = str(self._archive.folder), self._archive.plan.id
        if self._archive.overlay is not None:
            folder, backup_id = f"{folder} with --to {self._archive.ts}", f"{backup_id}@{self._archive.ts}"
        if self._tables is None:
            spans = target.spans_to_write([route.source for route in self._routes], self._archive.has_data)
            self._routes = [Route(span) for span in spans]
            return Unfinished("restore", folder, spans, backup_id)
        target.spans_to_write([self._routes[0].source], bool)
        spans = sorted(route.forward(route.source) for route in self._routes)
        saved = [move.saved.place for move in self._tables.moves]
        restored = [move.restored.place.name for move in self._tables.moves]
        identity = " ".join([backup_id, *(f"{place.name}:{name}" for place, name in zip(saved, restored, strict=True))])
        return Unfinished("restore", folder, spans, identity, tables=restored)

    def write(self, writer: Writer) -> None:
        source, job, plan = self._source, self._job, self._archive.plan
        describe(job.report, self._archive)
        writer.begin(self._archive.ts, _borders(self._tasks, plan.regions))
        if self._tables is not None:
            self._tables.warn_of_lost_indexes()
            self._tables.raise_sequences(writer)
        # The parts do not tell how much a log adds.
        if self._archive.overlay is None:
            job.expect((task.part, task.source) for task in self._tasks)
        job.run(lambda task: writer.write(task.span, source.read(task)), _spread(self._tasks, job.jobs))
        if self._tables is not None:
            for key, value in self._tables.write_catalogs(writer):
                job.report.add("txn", 1, len(key) + len(value))

    def result(self) -> Report:
        """Return the report. Raises PartsLost."""
        report, source = self._job.finish(), self._source
        if not source.lost:
            return report
        lost = joined({task.span for task in source.lost})
        if self._tables is None:
            tables = tables_in(source.scan, lost, self._archive.catalogs)
        else:
            tables = self._tables.names_in([task.source for task in source.lost])
        problems = sorted(set(source.lost.values()))
        among = f", with keys of table {' and '.join(map(repr, tables))}" if tables else ""
        more = f" and {len(lost) - 1:,} more ranges" if len(lost) > 1 else ""
        message = f"restored {report.pairs:,} pairs, but not {lost[0]}{more}{among}: {problems[0]}"
        raise PartsLost(message, lost=lost, tables=tables, problems=problems, pairs=report.pairs)


def selected(archive: Archive, keys: KeyRange, kind: Kind | None) -> list[Span]:
    """Return the spans of a backup that the arguments select. Raises BackupError if there are none."""
    check_kind(kind)
    spans = [part for span in archive.plan.spans if kind in (None, span.kind) and (part := span.within(*keys))]
    if not spans:
        held = " and ".join(map(str, archive.plan.spans))
        raise BackupError(f"the backup in {archive.folder} holds none of the selected keys, only {held}")
    return spans


def describe(report: Report, archive: Archive) -> None:
    """Put the facts of a backup into a report."""
    report.ts = None if archive.ts is None else Timestamp(archive.ts)
    report.parts, report.stored_bytes = len(archive.parts), sum(part.size for part in archive.parts)


def _borders(tasks: Sequence[Task], regions: Sequence[Span]) -> list[Span]:
    """Return the spans at which regions should begin: where the source's regions did, and after each full region."""
    starts = {(region.kind, region.start) for region in regions}
    found = []
    size = pairs = 0
    for task in tasks:
        part, span = task.part, task.span
        if part.pairs and ((span.kind, task.source.start) in starts or size >= REGION_BYTES or pairs >= REGION_PAIRS):
            found.append(span)
            size = pairs = 0
        size += part.payload
        pairs += part.pairs
    return found


def _spread(tasks: Sequence[T], jobs: int) -> list[T]:
    """Order tasks so that those that run at the same time are far apart, and so in different regions."""
    stride = math.ceil(len(tasks) / jobs)
    return [task for first in range(stride) for task in tasks[first::stride]]
