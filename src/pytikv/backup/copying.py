"""`copy`: from a store into an empty range of another store."""

from __future__ import annotations

import contextlib
import hashlib
import logging
import time
from typing import Final

from pytikv.backup.errors import BackupError, ChangesLost
from pytikv.backup.follow_options import Follow, follow_options
from pytikv.backup.following import Follower
from pytikv.backup.job import JOBS, Job, OnProgress, Report
from pytikv.backup.markers import Markers, Unfinished
from pytikv.backup.mirror import Mirror
from pytikv.backup.occupancy import first_data
from pytikv.backup.reader import Reader, copying
from pytikv.backup.spans import Kind, Span, chosen_range
from pytikv.backup.stores import Store, open_store
from pytikv.backup.table_search import refuse_cut_tables
from pytikv.backup.writer import Writer, wait_for_clock
from pytikv.client.base import ConnectTarget
from pytikv.client.watch.options import check_flag
from pytikv.errors import InvalidArgument, Outcome, TikvError
from pytikv.types import Timestamp

OLD_COPY_S: Final = 3600

logger: Final = logging.getLogger("pytikv.backup")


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
) -> Report:
    """Copy a keyspace into another keyspace, like `backup` and `restore` without files.

    `source` and `target` are URLs or open clients. The other arguments are those of `backup` and `restore`, and so are
    the errors. The same call continues an interrupted copy, at the same timestamp. If that is more than an hour ago, it
    needs `allow_old`, because the writes since then stay behind.

    Later writes are copied only with `follow`. The call then applies whole transactions in order, so that the target is
    always a past state of the source. It returns after `Follow.stop`, when the target is ready for use. Raises
    ChangesLost if it cannot go on without a gap.
    """
    keys, job = chosen_range(prefix, start, end), Job(jobs, rate, on_progress)
    check_flag("replace", replace)
    check_flag("allow_old", allow_old)
    options = follow_options(follow)
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(open_store(source, must_exist=True))
        follower = None if options is None else Follower(origin, keys, kind, options, job)
        spans = [follower.span] if follower else [Span(each, *keys) for each in origin.kinds_to_read(kind)]
        refuse_cut_tables(origin.scan, spans, "copy a wider range, or restore a backup with --table {name}")
        store = stack.enter_context(open_store(target, must_exist=False))
        spans = store.spans_to_write(spans, lambda span: first_data(origin, [span]) is not None)
        if (replace or follower) and store.origin.identity == origin.origin.identity:
            raise InvalidArgument(f"{store} is the source itself, whose data must not be replaced")
        # With another identity, no copy without a follower takes the marker for its own.
        identity = origin.origin.identity + (" follow" if follower else "")
        wanted = Unfinished("copy", str(origin), spans, identity, follows=follower is not None)
        writer = Writer(store, wanted, job, start_over=start_over, clears=spans if replace else ())
        if writer.continues and follower is None:
            _check_age(writer.marker, allow_old=allow_old)
        if writer.marker.position is None:
            _copy_snapshot(origin, store, writer, follower, job)
        else:
            job.report.continued = True
        if follower is not None:
            _follow(origin, store, writer.marker, follower, job)
    return job.finish()


def _copy_snapshot(origin: Store, store: Store, writer: Writer, follower: Follower | None, job: Job) -> None:
    spans = writer.marker.spans
    tasks = [span for region in origin.regions(spans) for span in writer.left(region)]
    raw = [span for span in tasks if span.kind == "raw"]
    if raw and origin.has_ttl():
        writer.refuse_expiry(block for span in raw for block in Reader(origin, raw, None, job).read(span))
    # The marker goes last, because only the end of `copying` shows that garbage collection has removed nothing.
    with writer, copying(origin, spans, "copy", writer.marker.ts, job) as reader:
        name, ts = _follower_id(store, writer.marker), reader.ts or 0
        if follower and not follower.register(name, ts, is_new=not writer.continues):
            raise ChangesLost(f"a range delete has removed keys of {origin} since the copy began: {Mirror.remedy}")
        writer.refuse_changes((span, reader.read(span)) for span in tasks)
        writer.begin(reader.ts, tasks)
        job.run(lambda span: writer.write(span, reader.read(span)), tasks)
        if follower:
            follower.hold(ts)


def _follower_id(store: Store, marker: Unfinished) -> str:
    """Return the same for all copies into one range, so that one that starts over leaves nothing in the source."""
    return hashlib.sha256(store.origin.identity.encode() + marker.key).hexdigest()[:32]


def _follow(origin: Store, store: Store, marker: Unfinished, follower: Follower, job: Job) -> None:
    job.report.ts = Timestamp(marker.ts or 0)
    job.report.txn_pairs, job.report.bytes = marker.txn_pairs, marker.payload
    with contextlib.closing(Mirror(store, marker)) as mirror:
        try:
            follower.follow(mirror, _follower_id(store, marker), job.report.ts)
            for other in Markers(origin, marker.spans).find(mirror.position):
                raise BackupError(f"{origin} holds {other}: {other.advice}. Then run this copy again")
            wait_for_clock(store, Timestamp(mirror.position))
            mirror.finish()
        except TikvError as error:
            if error.outcome is Outcome.UNDETERMINED:
                error.add_note(f"{mirror} is unfinished; run it again to continue")
            raise
    follower.release()


def _check_age(marker: Unfinished, *, allow_old: bool) -> None:
    """Say how old the copy is that continues. Raises BackupError if it is too old."""
    began = marker.began if marker.ts is None else Timestamp(marker.ts).physical_ms / 1000
    if began is None:
        return
    age = time.time() - began
    if age > OLD_COPY_S and not allow_old:
        raise BackupError(
            f"{marker} began {_age_text(age)} ago, and would leave out the writes since then: add --start-over to copy "
            "the present data, or --allow-old if the source has not changed"
        )
    logger.warning("continuing a copy that began %s ago; it leaves out the writes since then", _age_text(age))


def _age_text(seconds: float) -> str:
    """Return a duration in its largest unit of which it has at least two."""
    for unit, size in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size:,.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"
