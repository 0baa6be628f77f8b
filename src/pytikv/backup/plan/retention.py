"""Decides which backups are no longer needed."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv.backup.format.manifests import Label
from pytikv.backup.listing import BackupInfo

ABANDONED_AFTER_S: Final = 7 * 86_400
"""An unfinished backup counts as abandoned if none of its files has changed for this long."""


class Candidate(NamedTuple):
    """A backup that might be pruned.

    `is_followed` is true unless the log's follower has recorded a stop. `changed` is the Unix time of the newest file.
    """

    info: BackupInfo
    label: Label
    is_followed: bool
    changed: float


def expired(backups: Sequence[Candidate], keep: int, now: float) -> list[int]:
    """Return the indexes of the backups to delete: those with `keep` newer complete backups of the same data.

    `backups` is sorted from oldest to newest.
    """
    newer: dict[tuple[object, ...], dict[str, bool]] = defaultdict(dict)
    found = []
    for at, each in reversed(list(enumerate(backups))):
        kept, has_log = newer[_series(each)], each.info.until is not None
        # A backup with a log is superseded only by backups that have logs too.
        count = sum(kept.values()) if has_log else len(kept)
        if count >= keep and not _may_be_running(each, now):
            found.append(at)
        elif each.info.state == "complete":
            kept[each.label.id] = kept.get(each.label.id) or has_log
    return found[::-1]


def _series(backup: Candidate) -> tuple[object, ...]:
    label = backup.label
    # A cluster has many URLs, so ignore them. But a copied embedded store keeps its cluster id, so compare its path.
    path = label.origin.url if label.origin.url.startswith("embedded:") else None
    return backup.info.folder.rpartition("/")[0], label.origin.identity, path, label.bounds, *label.kinds


def _may_be_running(backup: Candidate, now: float) -> bool:
    is_recent = backup.changed > now - ABANDONED_AFTER_S
    return (backup.info.state == "unfinished" or backup.is_followed) and is_recent
