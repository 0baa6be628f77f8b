"""`restore`: write a backup into an empty range of a database. The decisions are made in `plan`."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Executor
from functools import partial
from typing import Any, Final, Literal

from pytikv.backup.errors import BackupDamaged, PartsLost
from pytikv.backup.folder.archives import Source
from pytikv.backup.folder.folders import Folder
from pytikv.backup.job import BlockOutcome, Job, OnProgress, Piece, Report, warn
from pytikv.backup.markers import Unfinished
from pytikv.backup.moments import Moment, show
from pytikv.backup.plan import restore_plan
from pytikv.backup.plan.requests import JOBS, Location, RestoreRequest, Scope
from pytikv.backup.plan.restore_plan import (
    BackupFacts,
    Choice,
    LogFacts,
    RestorePlan,
    Selection,
    choose_moment,
    may_reuse_moment,
)
from pytikv.backup.plan.table_search import label, lost_sequences, refuse_cut_tables, table_at, tables_in
from pytikv.backup.plan.tables import Route, Task, find_table, lost_indexes, places_in, with_jobs
from pytikv.backup.spans import Kind, joined
from pytikv.backup.store.blocks import BlockWriter
from pytikv.backup.store.marking import unfinished
from pytikv.backup.store.passes import Steps, run_pass, try_workers
from pytikv.backup.store.references import References
from pytikv.backup.store.stores import LARGE_AT_ONCE, Store, identity_of, open_store
from pytikv.backup.store.tables import raise_sequences, write_catalogs
from pytikv.backup.store.target_range import observe_target
from pytikv.backup.store.writer import FOR_DAMAGE, Writer
from pytikv.backup.waves import reiterable, waves
from pytikv.client.base import ConnectTarget
from pytikv.model.upkeep.footprint import Footprint, TableLocation

_FOR_CUT_TABLE: Final = (
    "restore it with --table {name}, or add --allow-partial and then run `pytikv table check --tables MODULE --repair`"
)
_STRIPES: Final = 64
"""An executor's workers write to this many separate key ranges at once, to spread the load over all stores."""
_FOR_HEAD: Final = f"{FOR_DAMAGE}. --to backup restores the full backup without its log"
_FOR_SEGMENT: Final = "add --skip-damaged to restore the later changes without those of this file"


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
    to: Moment | Literal["latest", "backup"] | None = None,
    executor: Executor | None = None,
) -> Report:
    """Write a backup into a store that has no data in the backup's range. No program may use that range meanwhile.

    A restore is not atomic. `unfinished` reports an incomplete one, and the same call with a URL continues it.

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
        skip_damaged: Restore what the sound files hold, and raise PartsLost at the end if anything is or may be lost.
        identity: For an encrypted backup: the path of an age identity file, or the secret key itself.
        allow_partial: Restore a range although it has only a part of a table. That table then needs a repair.
        to: A timestamp, a datetime with a zone, "latest" for the end of the log, or "backup" for the full backup alone.
            Default: the moment of a continued restore, or else "latest". The logged keyspace itself has no default.
        executor: Its workers write, in place of `jobs` threads. They must reach the store, the folder and `identity`.

    Raises:
        BackupDamaged: A file is missing or damaged. Nothing of a damaged part is written.
        RangeChanged: Another program has written into the range. The restore overwrites none of that.
        TakenOver: Another run has continued or discarded this one.
        BackupError: The range has data, the store's API or clock does not suit the backup, or `to` is missing or wrong.
    """
    request = RestoreRequest(
        source=source,
        store=store,
        scope=Scope(prefix=prefix, start=start, end=end, kind=kind, rate=rate, jobs=jobs),
        start_over=start_over,
        storage_options=storage_options,
        tables=tables,
        rename=rename,
        replace=replace,
        skip_damaged=skip_damaged,
        identity=identity,
        allow_partial=allow_partial,
        to=to,
    )
    return run_restore(request, on_progress, executor)


def run_restore(request: RestoreRequest, on_progress: OnProgress | None, executor: Executor | None = None) -> Report:
    """Run a restore and return its report. Both `restore` and the command line call this."""
    job = Job(request.scope.jobs, request.scope.rate, on_progress, executor)
    with Folder(request.source, request.storage_options) as folder:
        return _restore_from(folder, request, job)


def _restore_from(folder: Folder, request: RestoreRequest, job: Job) -> Report:
    with _advising_on_damage(request):
        source = Source(folder, request.identity, job, skip_damaged=request.skip_damaged)
    with contextlib.closing(source):
        source.refuse_gaps()
        backup, selection = _select(request, source)
        with open_store(request.store, must_exist=False) as store:
            selection = _fit(selection, store, source)
            target = observe_target(store, selection.spans, [move.restored for move in selection.moves])
            plan = restore_plan.plan_restore(request, backup, selection, target)
            if job.executor is not None and source.overlay is not None:
                plan = _with_small_shares(plan, source)
            try_workers(job, [store], [source, folder])
            writer = Writer(store, plan.entry, job)
            with _advising_on_damage(request):
                _check(plan, source, store, writer, job)
            if target.identity != backup.manifest.plan.origin.identity:
                _warn_of_sequences(selection, source)
            references = References(store, selection.spans, plan.moves)
            references.before(_saved_tables(source, selection))
            with writer.finishing():
                _write(plan, source, writer, references, job)
            references.after()
        return _result(plan, source, job)


@contextlib.contextmanager
def _advising_on_damage(request: RestoreRequest, advice: str = FOR_DAMAGE) -> Iterator[None]:
    try:
        yield
    except BackupDamaged as error:
        remedy = "" if request.skip_damaged else f": {advice}"
        raise BackupDamaged(f"{error}. Nothing was written{remedy}") from None


# --- before the store is changed --------------------------------------------------------------------------------------


def _select(request: RestoreRequest, source: Source) -> tuple[BackupFacts, Selection]:
    """Return the facts about the backup at the requested moment, and the ranges or tables to restore from it."""
    log, moment = None, Choice()
    markers = unfinished(request.store, kind="txn") if source.has_log and may_reuse_moment(request) else []
    if not restore_plan.leaves_out_log(request, source.plan.id, markers):
        with _advising_on_damage(request, _FOR_HEAD):
            log = source.log_facts()
        moment = _go_to_moment(request, source, log, markers)
    elif request.to is None:
        warn(f"continuing an unfinished restore of the full backup of {show(source.ts or 0)}, without its log")
    with _advising_on_damage(request):
        tables = [_find_table(source, name, request.scope.prefix) for name in sorted(request.names)]
        damage = {part: problem for part in source.parts if (problem := source.damage(part))}
        backup = BackupFacts(str(source.folder), source.manifest, log, moment, damage, tables)
        selection = restore_plan.select(request, backup)
        if restore_plan.may_cut_tables(request, source.plan, selection):
            refuse_cut_tables(source.scan, selection.spans, _FOR_CUT_TABLE)
    return backup, selection


def _find_table(source: Source, name: str, prefix: bytes | None) -> Footprint:
    # Without a prefix, search all tables, to be sure that no other table has the same name.
    catalogs = source.all_catalogs() if prefix is None else source.catalogs
    return with_jobs(source.scan_intact, find_table(source.scan_intact, catalogs, name, prefix))


def _go_to_moment(request: RestoreRequest, source: Source, log: LogFacts | None, markers: list[Unfinished]) -> Choice:
    with _advising_on_damage(request, _FOR_SEGMENT):
        moment = choose_moment(request, str(source.folder), log, markers)
        if moment.ts is None:
            return moment
        if request.to is None:
            is_logged = identity_of(request.store) == source.plan.origin.identity
            restore_plan.require_moment(request, moment, log, is_logged=is_logged)
        warn(moment.warning)
        source.move_to(moment.ts)
    if log is not None and moment.unknown:
        source.problems.append(log.head_problem)
        source.unknown.append(moment.unknown)
    return moment


def _fit(selection: Selection, store: Store, source: Source) -> Selection:
    """Restrict the selection to the kinds of data that the target accepts: only one with API v1. Raises BackupError."""
    if selection.moves:
        store.spans_to_write(selection.spans[:1], bool)
        return selection
    return Selection([Route(span) for span in store.spans_to_write(selection.spans, source.has_data)])


def _with_small_shares(plan: RestorePlan, source: Source) -> RestorePlan:
    # Divide the checks and the writes at the same keys, so that both skip the same spans of a damaged part.
    checks = reiterable(lambda: source.divided(plan.checks))
    tasks = reiterable(lambda: source.divided(plan.tasks))
    return plan._replace(checks=checks, tasks=tasks)


def _check(plan: RestorePlan, source: Source, store: Store, writer: Writer, job: Job) -> None:
    """Run the checks that must read the backup's parts, before anything is written."""
    writer.refuse_expiry(block for task in plan.tasks if task.part.expiring for block in source.read_task(task))
    writer.refuse_changes((task.span, source.read_task(task)) for task in plan.tasks)
    if plan.has_large_values:
        job.jobs = min(job.jobs, LARGE_AT_ONCE)
    step = job.step("reading the backup")
    pieces = ((task.span, task) for task in plan.checks)
    run_pass(
        step, [store], partial(_check_steps, source), pieces, source.skipped.update, opened=[source, source.folder]
    )


def _check_steps(source: Source, stores: Sequence[Store], piece: Piece) -> Steps:
    task: Task = piece.detail
    # Reading the first block verifies the whole part.
    next(source.read_task(task), None)
    yield BlockOutcome(task.span.kind, task.part.pairs, 0, result=_skipped(source, task))


def _skipped(source: Source, task: Task) -> dict[Task, str] | None:
    """Return the task with its reason if it was skipped as damaged, so that a worker can report it to the caller."""
    return {task: source.skipped[task]} if task in source.skipped else None


def _saved_tables(source: Source, selection: Selection) -> Iterator[Footprint]:
    for place in tables_in(source.scan, selection.spans, source.catalogs):
        with contextlib.suppress(BackupDamaged):
            yield from filter(None, [table_at(source.scan, place)])


def _warn_of_sequences(selection: Selection, source: Source) -> None:
    held = source.manifest.plan.spans
    # A restore of single tables includes every sequence of theirs that is anywhere in the backup.
    taken = held if selection.moves else selection.spans
    catalogs = [move.saved.place.catalog_key for move in selection.moves] or source.catalogs
    warn(*lost_sequences(source.scan, catalogs, taken, held))


# --- carrying the plan out --------------------------------------------------------------------------------------------


def _write(plan: RestorePlan, source: Source, writer: Writer, references: References, job: Job) -> None:
    has_log = source.overlay is not None
    if has_log:
        writer.again += f" --to {plan.ts}"
    job.describe(source.ts, source.parts)
    writer.begin(plan.ts, plan.borders)
    warn(*lost_indexes(plan.moves))
    raise_sequences(writer, plan.moves, source.scan_intact)
    # With a log, the sizes of the parts would give a wrong total for the progress.
    if not has_log:
        job.expect((task.part, task.source) for task in plan.tasks)
    stripes = job.jobs if job.executor is None else _STRIPES
    tasks = (task for wave in waves(plan.tasks) for task in restore_plan.spread(wave, stripes))
    pieces = ((task.span, (task, None if job.executor is None else source.share_of(task))) for task in tasks)
    size = sum(part.payload for wave in waves(plan.tasks) for part in {task.part for task in wave})
    steps = partial(_write_steps, source)
    writer.write(steps, pieces, source.skipped.update, opened=[source, source.folder], size=size)
    for task in _skipped_writes(plan, source):
        writer.write_salvaged(task.span, source.read_log(task))
    references.lose(_lost_tables(plan, source), is_any=bool(source.unknown))
    for key, value in write_catalogs(writer, plan.moves, references):
        job.report.add("txn", 1, len(key) + len(value))


def _write_steps(source: Source, blocks: BlockWriter, stores: Sequence[Store], piece: Piece) -> Steps:
    whole, share = piece.detail
    task: Task = whole._replace(span=piece.span)
    yield from blocks.steps(stores[0], piece, source.read_task(task, piece.fetched, share))
    if (skipped := _skipped(source, task)) is not None:
        yield BlockOutcome(task.span.kind, 0, 0, result=skipped)


def _skipped_writes(plan: RestorePlan, source: Source) -> list[Task]:
    """Return the write tasks that were skipped as damaged. A task that failed half-way has only its remaining span."""
    damaged = {task.part for task in source.skipped}
    if not damaged:
        return []
    ends = {(task.part, task.route, task.span.end) for task in plan.tasks if task.part in damaged}
    skipped = [task for task in source.skipped if (task.part, task.route, task.span.end) in ends]
    return sorted(skipped, key=lambda task: task.span)


def _lost_tables(plan: RestorePlan, source: Source) -> list[TableLocation]:
    """Return the tables that have keys in the skipped parts."""
    if plan.moves:
        return places_in(plan.moves, [task.source for task in source.skipped])
    lost = joined({task.span for task in source.skipped})
    return tables_in(source.scan, lost, source.catalogs) if lost else []


def _result(plan: RestorePlan, source: Source, job: Job) -> Report:
    """Return the final report, or raise PartsLost if damaged files were skipped."""
    report = job.finish()
    if not source.skipped and not source.unknown:
        return report
    lost = joined({task.span for task in source.skipped})
    places = _lost_tables(plan, source)
    problems = [*sorted(set(source.skipped.values())), *dict.fromkeys(source.problems)]
    if lost:
        more = f" and {len(lost) - 1:,} more ranges" if len(lost) > 1 else ""
        among = f", with keys of table {' and '.join(map(label, places))}" if places else ""
        which = "" if source.overlay is None else "all of "
        lack = f"not {which}{lost[0]}{more}{among}"
    else:
        lack = source.unknown[0]
    message = f"restored {report.pairs:,} pairs, but {lack}: {problems[0]}"
    tables = list(dict.fromkeys(place.name for place in places))
    error = PartsLost(message, lost=lost, tables=tables, problems=problems, pairs=report.pairs, unknown=source.unknown)
    for place in places:
        error.prefixes.setdefault(place.name, []).append(place.prefix)
    raise error
