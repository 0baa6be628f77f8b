"""Plans a whole restore before anything is changed.

`select` needs only the backup, so a wrong request fails before the target is opened. `plan_restore` also takes the
facts about the target.
"""

import datetime
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.format.manifests import BackupPlan, Manifest
from pytikv.backup.format.parts import BLOCK_BYTES, BackupPart
from pytikv.backup.markers import RESERVED, Unfinished
from pytikv.backup.moments import LogMoment, show, to_timestamp
from pytikv.backup.plan.requests import RestoreRequest, Scope
from pytikv.backup.plan.start_plan import StartPlan, TargetFacts, plan_start
from pytikv.backup.plan.tables import Move, PartIndex, Route, Task, extras_of, plan_moves, table_clears
from pytikv.backup.spans import Span
from pytikv.backup.waves import reiterable
from pytikv.client.arguments import prefix_end
from pytikv.model.upkeep.footprint import Footprint, TableLocation
from pytikv.types import KeyRange, Timestamp

REGION_BYTES: Final = 64 << 20
REGION_PAIRS: Final = 500_000
"""A restore pre-splits regions at about this size. TiKV itself would split at 1.5 times 96 MiB or 960,000 keys."""


class BackupFacts(NamedTuple):
    """What was observed about a backup before a restore.

    `damage` maps each part with a missing or wrongly sized file to a message. `tables` are the requested tables.
    """

    folder: str
    manifest: Manifest
    log: LogFacts | None
    moment: Choice
    damage: Mapping[BackupPart, str]
    tables: Sequence[Footprint]


class Selection(NamedTuple):
    """The key ranges that a restore takes from a backup. `moves` lists the tables, if tables were requested."""

    routes: Sequence[Route]
    moves: Sequence[Move] = ()

    @property
    def spans(self) -> list[Span]:
        """The spans that are written in the target."""
        spans = [route.forward(route.source) for route in self.routes]
        # The marker's key is a hash of this list, so changing the order would keep old restores from resuming.
        return sorted(spans) if self.moves else spans


class RestorePlan(NamedTuple):
    """The complete plan of a restore.

    Attributes:
        entry: Which interrupted run is resumed, and what is deleted first.
        ts: The source timestamp of the restored transactional pairs.
        moves: The restored tables. Their sequences and catalog rows are written separately from `tasks`.
        checks: The ranges of parts that must be read and validated before the target is changed.
        tasks: The ranges of parts to write, in key order.
        borders: The spans at whose start keys the target's regions are split.
        has_large_values: Whether values are so large that only a few parts may be written at once.
    """

    entry: StartPlan
    ts: int | None
    moves: Sequence[Move]
    checks: Iterable[Task]
    tasks: Iterable[Task]
    borders: Sequence[Span]
    has_large_values: bool


def selected(folder: str, plan: BackupPlan, scope: Scope) -> list[Span]:
    """Return the spans of a backup that a scope selects. Raises BackupError if there are none."""
    spans = [part for span in plan.spans if scope.kind in (None, span.kind) and (part := span.within(*scope.keys))]
    if not spans:
        held = " and ".join(map(str, plan.spans))
        raise BackupError(f"the backup in {folder} holds none of the selected keys; it covers only {held}")
    return spans


def select(request: RestoreRequest, backup: BackupFacts) -> Selection:
    """Return the ranges and tables that `request` selects from `backup`.

    Raises BackupError or InvalidArgument for a wrong selection, and BackupDamaged if it needs a damaged part.
    """
    manifest = backup.manifest
    if request.names:
        moves = plan_moves(backup.tables, request.names, manifest.plan.spans)
        selection = Selection([route for move in moves for route in move.routes], moves)
    else:
        selection = Selection([Route(span) for span in selected(backup.folder, manifest.plan, request.scope)])
    if backup.damage and not request.skip_damaged:
        for task in PartIndex(manifest.parts).tasks(selection.routes):
            if task.part in backup.damage:
                raise BackupDamaged(backup.damage[task.part])
    return selection


def may_cut_tables(request: RestoreRequest, plan: BackupPlan, selection: Selection) -> bool:
    """Return True if the selected range might split a table, so that the restore must check for that."""
    whole = [span for span in plan.spans if request.scope.kind in (None, span.kind)]
    return not request.allow_partial and not selection.moves and selection.spans != whole


def plan_restore(
    request: RestoreRequest, backup: BackupFacts, selection: Selection, target: TargetFacts
) -> RestorePlan:
    """Plan the restore of `selection` into `target`. Raises BackupError if the target cannot take it."""
    manifest, moment = backup.manifest, backup.moment
    _refuse_own_deletes(request, backup, target)
    clears = _clears(request, selection, target)
    entry = plan_start(_marker(request, backup, selection), clears, target, start_over=request.start_over)
    if moment.begun is not None and not entry.continues:
        advice = "finish it first, or give --to a time"
        raise BackupError(f"{target.name} holds {moment.begun}: {advice}")
    index = PartIndex(manifest.parts)
    tasks = reiterable(lambda: _tasks_left(index, selection, entry))
    return RestorePlan(
        entry=entry,
        ts=moment.ts or manifest.plan.ts,
        moves=selection.moves,
        checks=reiterable(lambda: _checks(index, selection, entry, tasks)),
        tasks=tasks,
        borders=_borders(tasks, manifest.plan.regions),
        has_large_values=any(part.payload > part.pairs * BLOCK_BYTES for part in manifest.parts),
    )


def _tasks_left(index: PartIndex, selection: Selection, entry: StartPlan) -> Iterator[Task]:
    for task in index.tasks(selection.routes):
        for span in entry.left(task.span):
            yield Task(task.part, task.route, span)


def _checks(index: PartIndex, selection: Selection, entry: StartPlan, tasks: Iterable[Task]) -> Iterator[Task]:
    yield from index.tasks(extras_of(selection.moves))
    # Validate the whole backup before deleting data for it, and reject reserved keys before writing anything.
    yield from (task for task in tasks if entry.deletes_data or any(map(task.span.overlaps, RESERVED)))


def _refuse_own_deletes(request: RestoreRequest, backup: BackupFacts, target: TargetFacts) -> None:
    """Refuse `to="latest"` when replacing the log's own source: a retry would replay the deletes of this restore."""
    is_open_end = request.to == "latest" and backup.moment.begun is None
    is_followed = target.identity == backup.manifest.plan.origin.identity and backup.log and not backup.log.ended
    if is_open_end and is_followed and (request.replace or request.start_over):
        advice = f"restore to a fixed timestamp with --to {backup.moment.ts}"
        raise BackupError(
            f"the log is still recording {target.name}, so it would also record the deletes of this restore: {advice}"
        )


def _clears(request: RestoreRequest, selection: Selection, target: TargetFacts) -> list[Span]:
    if selection.moves:
        return table_clears(selection.moves, target, replace=request.replace)
    return selection.spans if request.replace else []


def _marker(request: RestoreRequest, backup: BackupFacts, selection: Selection) -> Unfinished:
    """Build the marker of this restore. A later run resumes it only if it has the same identity and spans."""
    source, identity = backup.folder, backup.manifest.plan.id
    if (ts := backup.moment.ts) is not None:
        source, identity = f"{source} with --to {ts}", f"{identity}@{ts}"
    for saved, restored in selection.moves:
        identity += f" {saved.place.name}:{restored.place.name}"
    names = [move.restored.place.name for move in selection.moves]
    is_latest = request.to in (None, "latest") and ts is not None
    return Unfinished("restore", source, selection.spans, identity, tables=names, is_latest=is_latest)


def _borders(tasks: Iterable[Task], regions: Sequence[Span]) -> list[Span]:
    """Return the spans at which the target is split: at the source's region boundaries, and when a region is full."""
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


def spread[T](tasks: Sequence[T], jobs: int) -> list[T]:
    """Reorder `tasks` so that the `jobs` concurrent ones are far apart in key order, and so in different regions."""
    stride = math.ceil(len(tasks) / jobs)
    return [task for first in range(stride) for task in tasks[first::stride]]


# --- moment plan ------------------------------------------------------------------------------------------------------
# Turns the argument `to` into a timestamp of a log.


class LogFacts(NamedTuple):
    """What the head and the file names of a log say about it.

    Attributes:
        start: The timestamp of the full backup, or 0 if that is lost.
        end: The last timestamp before the first gap.
        position: The last timestamp according to the head. It equals `end` unless there is a gap.
        problem: A message that names the file at the first gap.
        ended: The reason why the log was closed permanently, if it was.
        head_problem: What is wrong with the head, if it had to be reconstructed from the file names.
        before_restore: If the log ends during a restore or copy into its source: a timestamp before that. Otherwise 0.
    """

    backup_id: str
    start: int
    end: int
    position: int
    problem: str | None = None
    ended: str = ""
    head_problem: str = ""
    before_restore: int = 0


class Choice(NamedTuple):
    """The timestamp up to which a restore replays the log. `ts` is None if only the full backup is restored.

    `begun` is the interrupted restore whose timestamp is reused. `unknown` says what the result may lack.
    """

    ts: int | None = None
    begun: Unfinished | None = None
    warning: str = ""
    unknown: str = ""


def may_reuse_moment(request: RestoreRequest) -> bool:
    """Return True if the request reuses the timestamp of an interrupted restore, because the log's end keeps moving."""
    return request.to in (None, "latest") and not request.start_over


def leaves_out_log(request: RestoreRequest, backup_id: str, markers: Sequence[Unfinished]) -> bool:
    """Return True if the log is not replayed: because `to` is "backup", or the resumed restore began without it."""
    if request.to is not None or not may_reuse_moment(request):
        return request.to == "backup"
    return any(marker.identity.partition(" ")[0] == backup_id and _has_keys_of(marker, request) for marker in markers)


def require_moment(request: RestoreRequest, moment: Choice, log: LogFacts | None, *, is_logged: bool) -> None:
    """Raise BackupError if a new restore omits `to` although the end of the log is not a safe default.

    `is_logged` says that the target is the keyspace that the log follows.
    """
    if log is None or request.to is not None or moment.begun is not None:
        return
    if 0 < log.before_restore < (moment.ts or 0):
        raise BackupError(
            "the log ends in the middle of a restore or copy into its source, so its end may have only a part of that "
            f"data: choose --to {log.before_restore}, which is before it, or accept the end with --to latest. "
            f"The first gives the data of {show(log.before_restore)}, and the second that of {show(moment.ts or 0)}"
        )
    if is_logged:
        raise BackupError(
            f"the backup has a log of this keyspace from {show(log.start)} to {show(log.end)}, and restoring to its "
            "end would repeat any accidental change: choose the moment with --to, which takes a time, backup or latest"
        )


def choose_moment(request: RestoreRequest, folder: str, log: LogFacts | None, markers: Sequence[Unfinished]) -> Choice:
    """Choose the timestamp to restore, from `request.to` or from an interrupted restore. Raises BackupError."""
    if request.to == "backup" or (request.to is None and log is None):
        return Choice()
    begun = None
    if log is not None and may_reuse_moment(request):
        begun = next((marker for marker in markers if _is_begun(marker, request, log)), None)
    to = (request.to or "latest") if begun is None else begun.ts or 0
    return moment_in(to, folder, log, skip_damaged=request.skip_damaged)._replace(begun=begun)


def _is_begun(marker: Unfinished, request: RestoreRequest, log: LogFacts) -> bool:
    # Earlier releases did not store `is_latest`, and their restores must still continue.
    if request.to == "latest" and marker.is_latest is False:
        return False
    return marker.identity.startswith(f"{log.backup_id}@") and _has_keys_of(marker, request)


def _has_keys_of(marker: Unfinished, request: RestoreRequest) -> bool:
    return _is_in_range(marker, request) and set(marker.tables) == set(request.names.values())


def _is_in_range(marker: Unfinished, request: RestoreRequest) -> bool:
    """Return True if `marker` overlaps the keys that `request` writes. Tables with equal names may differ in prefix."""
    prefix, wanted = request.scope.prefix, [request.scope.keys]
    if request.names and prefix is not None:
        places = [TableLocation(name, prefix, is_text) for name in request.names.values() for is_text in (False, True)]
        wanted = [KeyRange(place.head, prefix_end(place.head)) for place in places]
    return any(span.within(*keys) for span in marker.spans for keys in wanted)


def moment_in(to: LogMoment, folder: str, log: LogFacts | None, *, skip_damaged: bool = False) -> Choice:
    """Resolve `to` to a timestamp in the log. Raises BackupError if the log does not cover it."""
    if log is None:
        raise BackupError(f"the backup in {folder} has no log, which `backup --follow` writes: leave out --to")
    ts = _timestamp(to, log)
    if not log.start and ts < log.position:
        raise BackupError(
            f"the plan file of the backup in {folder} is lost, so the backup's timestamp is unknown and only the end "
            "of the log can be restored: use --to latest"
        )
    if log.head_problem and ts >= log.start:
        return _guessed(ts, to, log)
    if not log.start <= ts <= log.position:
        covered = f"{show(log.start)} to {show(log.end)}"
        raise BackupError(f"the backup in {folder} does not cover {show(ts)}, only the span from {covered}")
    if ts > log.end and not skip_damaged:
        raise BackupDamaged(
            f"{log.problem}: replace the file with an intact copy, or restore only up to --to {log.end}"
        )
    return Choice(ts, warning=". Also, ".join(_warnings(ts, to, folder, log)))


def _warnings(ts: int, to: LogMoment, folder: str, log: LogFacts) -> Iterator[str]:
    if to == "latest" and log.ended:
        yield f"the log in {folder} ends at {show(ts)}, because {log.ended}"
    if 0 < log.before_restore < ts:
        yield (
            f"the log in {folder} ends in the middle of a restore or copy into its source, so this moment may have "
            f"only a part of that data; --to {log.before_restore} is before it"
        )


def _timestamp(to: LogMoment, log: LogFacts) -> int:
    if isinstance(to, str):
        return log.position
    ts = int(to_timestamp(to))
    # Listings truncate times to seconds, so a listed start time is slightly before the log. Accept it anyway.
    first_second = Timestamp.compose(Timestamp(log.start).physical_ms // 1000 * 1000)
    if isinstance(to, datetime.datetime) and first_second <= ts < log.start:
        return log.start
    return ts


def _guessed(ts: int, to: LogMoment, log: LogFacts) -> Choice:
    unknown = (
        "the log's head file is damaged or missing, so it is unknown whether the last segments of a follower's run "
        "are missing"
    )
    if to == "latest" or ts > log.position:
        unknown += f", and whether there were commits after {show(log.position)}, which is the restored moment"
    return Choice(min(ts, log.position), unknown=unknown)
