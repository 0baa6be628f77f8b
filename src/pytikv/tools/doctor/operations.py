"""Collect evidence about background operations: garbage collection, followers, jobs, restores and backups.

It comes from PD, from a few reserved keys and from the folder of the backups. Nothing is written.
"""

from __future__ import annotations

import collections
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from pytikv.client.txn.admin.followers import BARRIER_PREFIX, NOTE_PREFIX, decode_note
from pytikv.client.txn.backend.interface import GcBarrier
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.gc.life_times import protected_life_times
from pytikv.client.unfinished import RECORD_PREFIX, RESERVED_PREFIX
from pytikv.errors import StorageError, TikvError, format_key
from pytikv.jobs.stored import list_jobs
from pytikv.jobs.stored_kinds import UNNAMED
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.data import has_transactional_data
from pytikv.tools.doctor.figures import seconds_between
from pytikv.tools.doctor.site import CannotCheck, Site
from pytikv.types import Timestamp

if TYPE_CHECKING:
    from pytikv.backup import BackupInfo, Unfinished


async def collection(site: Site, deadline: float) -> ev.Collection:
    """Read the safe points and the barriers."""
    txn = site.need_txn()
    safe_points = await txn.gc_state(deadline)
    barriers = await txn.gc_barriers(deadline)
    now = await txn.timestamp(deadline)
    found = ev.Collection(
        now,
        Timestamp(safe_points.txn_safe_point),
        Timestamp(safe_points.gc_safe_point),
        # A barrier in the future holds nothing back.
        tuple(_barrier(one, now) for one in sorted(barriers, key=lambda one: one.ts) if one.ts <= now),
        life_time_s=max([site.scope.life_time_s, *protected_life_times(barriers)]),
        has_tidb=await txn.has_tidb(deadline),
        is_embedded=site.is_embedded,
    )
    if site.cluster is None or found.gc_safe_point:
        return found
    # The upper half of a cluster id is the Unix time at which PD created the cluster.
    age_s = now.physical_ms / 1000 - (site.cluster.cluster_id >> 32)
    keeps_versions = txn.config.api_version == 2 or await has_transactional_data(site, deadline)
    return found._replace(cluster_age_s=age_s, keeps_versions=keeps_versions)


def _barrier(barrier: GcBarrier, now: int) -> ev.Barrier:
    return ev.Barrier(barrier.name, seconds_between(barrier.ts, now), barrier.ttl_s, barrier.keyspace_id)


async def followers(site: Site, deadline: float) -> list[ev.Follower]:
    """Return the followers of this keyspace. Each has a reserved key, and a GC barrier at its current position."""
    db, txn = site.need_db(), site.need_txn()
    snapshot = await db.snapshot()
    notes = {
        key.removeprefix(NOTE_PREFIX): decode_note(key, value) async for key, value in snapshot.scan_prefix(NOTE_PREFIX)
    }
    if not notes:
        return []
    barriers = {one.name: one for one in await txn.gc_barriers(deadline)}
    now = await txn.timestamp(deadline)
    being_read = {one.ts for name, one in barriers.items() if not name.startswith(BARRIER_PREFIX)}
    found = []
    for follower_id, note in notes.items():
        # The key outlives its follower. Without a barrier, the follower has been abandoned.
        if barrier := barriers.get(BARRIER_PREFIX + follower_id.decode(errors="replace")):
            # The full backup or copy at the start has a second barrier, at the same timestamp.
            is_starting = barrier.ts == note.since and barrier.ts in being_read
            found.append(ev.Follower(note.name, _barrier(barrier, now), is_starting))
    return found


async def jobs(site: Site, deadline: float) -> list[ev.Job]:
    """Return the unfinished jobs of the keyspace, except restores and copies, which `restores` reports."""
    db = site.need_db()
    marked = {marker.operation for marker in await markers(db)}
    # An unnamed job cannot be resumed, so there would be nothing to advise.
    found = [one for one in await list_jobs(db) if one.label.kind not in {*marked, UNNAMED}]
    return [ev.Job(one.label.name, one.label.kind, one.label.subject, one.idle) for one in found]


async def markers(db: AsyncTransactionClient) -> list[Unfinished]:
    """Return the unfinished restores and copies into the keyspace. If there are any, this needs the extra `backup`."""
    snapshot = await db.snapshot()
    return [_decode_marker(key, value) async for key, value in snapshot.scan(RESERVED_PREFIX, RECORD_PREFIX)]


def _decode_marker(key: bytes, value: bytes) -> Unfinished:
    import msgspec

    from pytikv.backup import Unfinished

    try:
        return msgspec.json.decode(value, type=Unfinished)
    except ValueError as error:
        raise StorageError(
            f"the reserved key {format_key(key)} is not a valid marker of a restore or copy ({error}): delete that key"
        ) from None


async def restores(site: Site, deadline: float) -> list[ev.Restore]:
    """Return the unfinished restores and copies, each with the time since its last progress."""
    db = site.need_db()
    found = []
    for marker in await markers(db):
        now = await db.current_timestamp()
        if marker.position is None:
            versions = (await db.mvcc(marker.key)).versions
            reached = max((one.commit_ts for one in versions if one.kind == "Put"), default=now)
        else:
            reached = Timestamp(marker.position)
        found.append(_restore(marker, seconds_between(reached, now)))
    return found


def _restore(marker: Unfinished, idle_s: float) -> ev.Restore:
    from pytikv.backup.markers import State, state_of

    state = state_of(marker)
    return ev.Restore(
        marker.operation,
        marker.source,
        str(marker),
        marker.advice,
        idle_s,
        marker.is_stopped,
        is_following=state is State.FOLLOWING,
        will_follow=marker.follows and state in (State.WRITING, State.STOPPED),
        ended=marker.ended or "",
    )


# --- backups ----------------------------------------------------------------------------------------------------------

_OWN_KEYS: Final = b"\xff\xffpytikv/"
_SPARE_S: Final = 0.25


async def backups(site: Site, deadline: float) -> ev.Backups:
    """Find the newest complete backup of the whole keyspace, and the latest backup of each series."""
    folder = site.scope.backups
    if folder is None:
        raise CannotCheck("name their folder with --backups")
    found = ev.Backups(folder.name, folder.max_age_s)
    try:
        # A folder that hangs must become a finding, so stop waiting shortly before the check's own deadline.
        survey = await site.rt.with_deadline(folder.backups(site.rt), deadline - _SPARE_S)
    except (TikvError, OSError, ValueError) as error:
        return found._replace(problem=" ".join(str(error).split()) or "the listing took too long")

    store_id, now = _store_id(site), site.rt.time()
    own = [info for info in survey.latest if info.store_id == store_id]
    found = found._replace(others=survey.total, series=tuple(series_ends(own, now)))
    whole = [info for info in own if info.state == "complete" and not info.partial]
    if await _has_transactional_key(site):
        whole = [info for info in whole if "txn" in info.kinds]
    if not whole:
        return found
    newest = max(whole, key=_end)
    return found._replace(newest=newest.folder, age_s=now - _end(newest))


def _store_id(site: Site) -> str:
    from pytikv.backup.format.manifests import Origin

    config, backend = site.config, site.raw or site.need_txn()
    cf = "" if config.cf == "default" else config.cf
    return Origin("", backend.cluster_id, config.keyspace, 0, cf).identity


async def _has_transactional_key(site: Site) -> bool:
    if site.db is None:
        return False
    snapshot = await site.db.snapshot()
    return bool([key async for key, _ in snapshot.scan(b"", _OWN_KEYS, limit=1, keys_only=True)])


def series_ends(own: Sequence[BackupInfo], now: float) -> list[ev.SeriesEnd]:
    """Return the latest backup of each series, unless a later backup covers the same data. No I/O.

    A *series* is a group of backups with the same kinds of data and the same range, which all have a log or all have
    none. Their folders do not matter, because many schedules begin a new parent folder each month.
    """
    series: dict[object, list[BackupInfo]] = collections.defaultdict(list)
    for info in own:
        if info.state == "complete" or _has_log(info):
            series[info.kinds, info.range_id, _has_log(info)].append(info)
    lasts = [(max(members, key=_end), len(members)) for members in series.values()]
    # A single backup without a log is no sign of a schedule.
    expected = [last for last, count in lasts if count > 1 or _has_log(last)]
    return [
        ev.SeriesEnd(last.folder, now - _end(last), _has_log(last), last.ended or "")
        for last in expected
        if not any(_replaces(other, last) for other, _ in lasts)
    ]


def _replaces(later: BackupInfo, earlier: BackupInfo) -> bool:
    if _has_log(earlier) and not _has_log(later):
        return False
    has_its_data = set(earlier.kinds) <= set(later.kinds) and later.range_id in ("", earlier.range_id)
    return has_its_data and _end(later) > _end(earlier)


def _has_log(info: BackupInfo) -> bool:
    return info.until is not None


def _end(info: BackupInfo) -> float:
    """Return the Unix time of the last moment that a backup can restore."""
    moment = info.until or info.time
    return 0.0 if moment is None else moment.timestamp()
