"""Collect evidence about the backups in a folder. Only those of the examined store and keyspace count.

A *series* is a group of backups with the same kinds of data and the same range, which all have a log or all have none.
Their folders do not matter, because many schedules begin a new parent folder each month.
"""

from __future__ import annotations

import collections
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from pytikv.errors import TikvError
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.site import CannotCheck, Site

if TYPE_CHECKING:
    from pytikv.backup import BackupInfo

_OWN_KEYS: Final = b"\xff\xffpytikv/"
_SPARE_S: Final = 0.25


async def backups(site: Site, deadline: float) -> ev.Backups:
    """Find the newest complete backup of the whole keyspace, and the end of each series."""
    folder = site.scope.backups
    if folder is None:
        raise CannotCheck("name their folder with --backups")
    found = ev.Backups(folder.name, folder.max_age_s)
    try:
        # A folder that hangs must become a finding, so stop waiting shortly before the check's own deadline.
        listed = await site.rt.with_deadline(folder.backups(site.rt), deadline - _SPARE_S)
    except (TikvError, OSError, ValueError) as error:
        return found._replace(problem=" ".join(str(error).split()) or "the listing took too long")

    store_id, now = _store_id(site), site.rt.time()
    own = [info for info in listed if info.store_id == store_id]
    found = found._replace(others=len(listed), series=tuple(series_ends(own, now)))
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
    """Return the last backup of each series that no later backup replaces. No I/O."""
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
