"""`copy`: copy a keyspace directly into an empty range of another database."""

import contextlib
import hashlib
import time
from collections.abc import Sequence
from concurrent.futures import Executor
from functools import partial
from itertools import repeat

from pytikv.backup.errors import BackupError, ChangesLost
from pytikv.backup.follow.following import Follower
from pytikv.backup.follow.mirror import Mirror
from pytikv.backup.follow_options import Follow, follow_options
from pytikv.backup.job import Job, OnProgress, Piece, Report, warn
from pytikv.backup.markers import State, Unfinished, state_of
from pytikv.backup.moments import show
from pytikv.backup.plan.requests import JOBS, Scope
from pytikv.backup.plan.start_plan import StartPlan, check_copy_age, plan_copy
from pytikv.backup.plan.table_search import all_tables, lost_sequences, refuse_cut_tables
from pytikv.backup.spans import Kind, Span, of_kind
from pytikv.backup.store.blocks import BlockWriter
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.passes import Steps, try_workers
from pytikv.backup.store.reader import Reader, copying
from pytikv.backup.store.references import References
from pytikv.backup.store.stores import Store, open_store, wait_for_clock
from pytikv.backup.store.target_range import observe_target
from pytikv.backup.store.writer import Writer
from pytikv.client.base import ConnectTarget
from pytikv.client.watch.options import check_flag
from pytikv.errors import Outcome, TikvError
from pytikv.types import Timestamp


def copy(
    source: ConnectTarget,
    target: ConnectTarget,
    *,
    prefix: bytes | None = None,
    start: bytes | None = None,
    end: bytes | None = None,
    kind: Kind | None = None,
    rate: float | None = None,
    jobs: int = JOBS,
    start_over: bool = False,
    on_progress: OnProgress | None = None,
    replace: bool = False,
    allow_old: bool = False,
    follow: bool | Follow = False,
    executor: Executor | None = None,
) -> Report:
    """Copy a keyspace into another keyspace, like `backup` followed by `restore`, but without files.

    `source` and `target` are URLs or open clients. The other arguments and the errors are those of `backup` and
    `restore`. Repeating the call resumes an interrupted copy, at its original timestamp. If that is more than an hour
    ago, pass `allow_old` to accept that the writes since then are not copied.

    Later writes are copied only with `follow`. The call then applies whole transactions in commit order, so that the
    target is always a past state of the source. It raises ChangesLost if it cannot continue without a gap, and
    RangeChanged if another process has written to the target.

    After `Follow.stop`, the call waits until the source has had no commit for 10 seconds, and returns when the target
    is ready for use. If it sees a commit after the stop, it raises BackupError; repeat the call to resume the copy. It
    cannot see a program that writes less often: `verify` finds such writes afterwards.
    """
    scope = Scope(prefix=prefix, start=start, end=end, kind=kind, rate=rate, jobs=jobs)
    options = follow_options(follow)
    check_flag("replace", replace)
    if replace:
        scope.check_replace()
    check_flag("allow_old", allow_old)
    job = Job(jobs, rate, on_progress, executor)
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(open_store(source, must_exist=True))
        origin.refuse_unread_raw_keys(scope.kind, scope.keys)
        follower = None if options is None else Follower(origin, scope, options, job)
        spans = [follower.span] if follower else origin.spans_to_read(scope.kind, scope.keys)
        refuse_cut_tables(origin.scan, spans, "copy a wider range, or restore a backup with --table {name}")
        store = stack.enter_context(open_store(target, must_exist=False))
        spans = store.spans_to_write(spans, origin.has_data)
        facts = observe_target(store, spans)
        entry = plan_copy(origin.origin, spans, facts, replace=replace, start_over=start_over, follows=bool(follower))
        if entry.continues and follower is None:
            warn(check_copy_age(entry.marker, time.time(), allow_old=allow_old))
        marker, references = entry.marker, References(store, spans)
        if state_of(marker) is State.FOLLOWING:
            job.report.continued = True
        else:
            _warn_of_sequences(origin, spans)
            references.before(table for span in of_kind("txn", spans) for table in all_tables(origin.scan, span))
            marker = _copy_snapshot(origin, store, entry, follower, job)
        if follower is not None:
            _follow(origin, store, marker, follower, job)
        references.after()
    return job.finish()


def _warn_of_sequences(origin: Store, spans: list[Span]) -> None:
    def stopped(keys: int) -> None:
        warn(
            f"the search for tables ended after {keys:,} keys that belong to no table, so the copy may omit "
            "the id sequences of the remaining tables: if they use `ids`, check that the range includes their sequences"
        )

    tables = (table for span in of_kind("txn", spans) for table in all_tables(origin.scan, span, stopped))
    warn(*lost_sequences(origin.scan, (table.place.catalog_key for table in tables), spans))


def _copy_snapshot(origin: Store, store: Store, entry: StartPlan, follower: Follower | None, job: Job) -> Unfinished:
    """Copy a snapshot of the source into the target, and return the target's updated marker."""
    try_workers(job, [store, origin])
    writer, spans = Writer(store, entry, job), entry.marker.spans
    tasks = [span for region in origin.regions(spans) for span in entry.left(region)]
    raw = of_kind("raw", tasks)
    if raw and origin.has_ttl():
        writer.refuse_expiry(block for span in raw for block in Reader(origin, raw, None, job).read(span))
    # Remove the marker last: only the exit of `copying` confirms that garbage collection has spared the snapshot.
    with writer.finishing(), copying(origin, spans, "copy", writer.marker.ts, job) as reader:
        name, ts = _follower_id(store, writer.marker), reader.ts or 0
        if follower and not follower.note.register(name, ts, is_new=not entry.continues):
            raise ChangesLost(f"a range delete has removed keys of {origin} since the copy began: {Mirror.remedy}")
        writer.refuse_changes((span, reader.read(span)) for span in tasks)
        writer.begin(reader.ts, tasks)
        if follower and not entry.continues:
            follower.note.hold(ts)
        writer.write(partial(_copy_steps, reader.ts, job), zip(tasks, repeat(None)), sources=[origin])
        if follower:
            follower.note.hold(ts)
    return writer.marker


def _copy_steps(ts: Timestamp | None, job: Job, blocks: BlockWriter, stores: Sequence[Store], piece: Piece) -> Steps:
    target, origin = stores
    return blocks.steps(target, piece, Reader(origin, [piece.span], ts, job).read(piece.span))


def _follower_id(store: Store, marker: Unfinished) -> str:
    """Return the follower's id. It depends only on the target range, so a restart reuses its note and GC barrier."""
    return hashlib.sha256(store.origin.identity.encode() + marker.key).hexdigest()[:32]


def _follow(origin: Store, store: Store, marker: Unfinished, follower: Follower, job: Job) -> None:
    job.report.ts = Timestamp(marker.ts or 0)
    job.report.txn_pairs, job.report.bytes = marker.txn_pairs, marker.payload
    with contextlib.closing(Mirror(store, marker, follower.options.buffer_bytes)) as mirror:
        try:
            follower.follow(mirror, _follower_id(store, marker), job.report.ts)
            for other in Markers(origin, marker.spans).find(mirror.position):
                raise BackupError(f"{origin} holds {other}: {other.advice}. Then run this copy again")
            if mirror.last_commit > follower.stopped_at:
                raise BackupError(
                    f"a program was still writing to {origin} after the stop, so {mirror} is unfinished and lacks "
                    f"any commits after {show(mirror.position)}: stop that program, and run this copy again"
                )
            wait_for_clock(store, Timestamp(mirror.position))
            mirror.finish(origin, job)
        except TikvError as error:
            if error.outcome is Outcome.UNDETERMINED:
                error.add_note(f"{mirror} is unfinished; run it again to continue")
            raise
    follower.note.release()
