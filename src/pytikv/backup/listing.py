"""`list_backups` and `prune_backups`: the backups below a folder, and which of them are no longer needed."""

from __future__ import annotations

import dataclasses
import datetime
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple

from pytikv._pickles import loads_older_pickles
from pytikv.backup import manifests
from pytikv.backup.archives import size_problem
from pytikv.backup.claims import VOLUME_FILES, is_backup_file
from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folders import Entry, Folder, Location
from pytikv.backup.logs import SEGMENT_NAME, Log, has_log
from pytikv.backup.manifests import MANIFEST, MAX_MANIFEST_BYTES, PLAN, Label, Outline, Plan
from pytikv.backup.spans import Kind
from pytikv.client.arguments import check_count
from pytikv.types import Timestamp

State = Literal["complete", "empty", "damaged", "unfinished", "unreadable"]

DEPTH: Final = 3
ABANDONED_AFTER: Final = datetime.timedelta(days=7)
"""An unfinished backup may be running, unless none of its files has changed for so long."""

_NEVER: Final = datetime.datetime.min.replace(tzinfo=datetime.UTC)


@loads_older_pickles
@dataclasses.dataclass(frozen=True, slots=True)
class BackupInfo:
    """A backup, as its manifest and the list of its files describe it. Its parts have not been read.

    Attributes:
        folder: Its path or URL, without secrets.
        state: "complete"; "empty" if it is complete but has no pairs; "damaged" if a part is missing or has the wrong
            size; "unfinished" if it is running or was interrupted; "unreadable" if nothing else is known about it.
        time: The moment that it saves: that of `ts`, or its start if it has only raw data.
        ts: Timestamp of the transactional data.
        origin: URL of the store.
        keyspace: Name of the keyspace, if the URL had one.
        kinds: "txn", "raw" or both.
        partial: Whether it holds only a prefix or a range.
        encrypted: Whether a restore needs an identity.
        pairs: Number of pairs. None without a manifest.
        stored_bytes: Size of its files.
        problem: Why it is damaged or unreadable, or why its log is shorter than it was.
        until: The last moment that its log covers. None without a log.
        until_ts: The timestamp of that moment.
        ended: Why its log cannot be continued, if that is so.
    """

    folder: str
    state: State
    time: datetime.datetime | None = None
    ts: Timestamp | None = None
    origin: str | None = None
    keyspace: str | None = None
    kinds: tuple[Kind, ...] = ()
    partial: bool = False
    encrypted: bool = False
    pairs: int | None = None
    stored_bytes: int = 0
    problem: str | None = None
    until: datetime.datetime | None = None
    until_ts: Timestamp | None = None
    ended: str | None = None


class _Found(NamedTuple):
    info: BackupInfo
    folder: Folder
    entries: dict[str, Entry]
    label: Label | None = None
    finished: str = ""
    is_followed: bool = False
    """Whether the last follower has not said that it stops."""


def list_backups(root: Location, *, storage_options: Mapping[str, Any] | None = None) -> list[BackupInfo]:
    """Return the backups in `root` and up to three levels below it, oldest first. Links are not followed.

    Raises:
        BackupError: `root` cannot be listed. A root that does not exist has no backups.
    """
    return [each.info for each in _search(root, storage_options)]


def prune_backups(
    root: Location,
    *,
    keep: int,
    dry_run: bool = False,
    confirm: Callable[[list[BackupInfo]], bool] | None = None,
    storage_options: Mapping[str, Any] | None = None,
) -> list[BackupInfo]:
    """Delete the backups that are older than the newest `keep` complete ones of their series, and return them.

    A series is the backups in one parent folder with the same store, keyspace, column family, kinds and range.
    Unreadable backups, unfinished ones that have changed in the last seven days, and files of other programs stay.
    A backup with a log stays until `keep` newer ones have a sound log, and while its follower may be running.
    Repeating the call finishes an interrupted deletion.

    Args:
        root: The folder to search, as for `list_backups`.
        keep: Number of complete backups to keep in each series, at least 1.
        dry_run: Only return what would be deleted.
        confirm: Function that gets the backups before they are deleted. Unless it returns true, none is.
        storage_options: Arguments for fsspec's file system, such as credentials.

    Raises:
        BackupError: A folder cannot be listed, or a file cannot be deleted.
    """
    check_count("keep", keep)
    found = _search(root, storage_options)
    expired = _expired(found, keep, datetime.datetime.now(datetime.UTC))
    infos = [each.info for each in expired]
    if dry_run or not expired:
        return infos
    if confirm is not None and not confirm(infos):
        return []
    # The question may have taken long, and an unfinished backup may have gone on meanwhile.
    return [each.info for each in expired if _delete(each)]


def _search(root: Location, options: Mapping[str, Any] | None) -> list[_Found]:
    folder = Folder(root, options)
    folder.check_name()
    return sorted(_walk(folder, folder.entries(), DEPTH), key=_age_order)


def _age_order(found: _Found) -> tuple[datetime.datetime, int, str, str]:
    return found.info.time or _NEVER, found.info.ts or 0, found.finished, found.info.folder


def _walk(folder: Folder, entries: dict[str, Entry], depth: int) -> Iterator[_Found]:
    if PLAN in entries or (MANIFEST in entries and _is_a_manifest(folder, entries)):
        yield _examine(folder, entries)
    for name, entry in entries.items():
        if depth and entry.is_folder and name and name not in VOLUME_FILES:
            child = folder.child(name)
            try:
                inside = child.entries()
            except BackupError as error:
                yield _Found(BackupInfo(child.name, "unreadable", problem=str(error)), child, {})
            else:
                yield from _walk(child, inside, depth - 1)


def _is_a_manifest(folder: Folder, names: Iterable[str]) -> bool:
    """Many programs write a `manifest.json`. Ours has parts beside it, unless their deletion was interrupted."""
    if any(name != MANIFEST and is_backup_file(name) for name in names):
        return True
    try:
        manifests.read(folder)
    except BackupError:
        return False
    return True


def _examine(folder: Folder, entries: dict[str, Entry]) -> _Found:
    sizes = {name: entry.size for name, entry in entries.items() if is_backup_file(name) and not entry.is_folder}
    info = BackupInfo(folder.name, "unfinished", stored_bytes=sum(sizes.values()))
    try:
        if MANIFEST not in entries:
            plan = manifests.decode_plan(folder.read(PLAN, MAX_MANIFEST_BYTES), folder.path(PLAN))
            label = manifests.label(plan, []) if isinstance(plan, Plan) else plan
            return _Found(_labelled(info, label), folder, entries, label)
        outline = manifests.outline(manifests.read(folder))
        info = _judged(_labelled(info, outline.label), outline, folder, sizes)
        found = _Found(info, folder, entries, outline.label, outline.finished)
        return _with_log(found, outline.label, sizes) if has_log(sizes) else found
    except (BackupError, ValueError) as error:
        return _Found(dataclasses.replace(info, state="unreadable", problem=str(error)), folder, entries)


def _with_log(found: _Found, label: Label, sizes: Mapping[str, int]) -> _Found:
    try:
        log = Log(found.folder, sizes, label.id, label.ts or 0)
        end, problem, is_followed, ended = Timestamp(log.end), log.missing, not log.head.is_stopped, log.head.ended
    except BackupDamaged as error:
        end, problem, is_followed, ended = Timestamp(label.ts or 0), str(error), True, ""
    problem = found.info.problem or problem
    info = dataclasses.replace(
        found.info, until=end.datetime, until_ts=end, problem=problem or None, ended=ended or None
    )
    # A service's first backup may be empty, and have all data in its log.
    if info.state == "empty" and any(map(SEGMENT_NAME.match, sizes)):
        info = dataclasses.replace(info, state="complete")
    return found._replace(info=info, is_followed=is_followed)


def _labelled(info: BackupInfo, label: Label) -> BackupInfo:
    ts = None if label.ts is None else Timestamp(label.ts)
    time = ts.datetime if ts else datetime.datetime.fromisoformat(label.started).astimezone(datetime.UTC)
    return dataclasses.replace(
        info,
        time=time,
        ts=ts,
        origin=label.origin.url,
        keyspace=label.origin.keyspace or None,
        kinds=tuple(label.kinds),
        partial=bool(label.bounds),
        encrypted=bool(label.recipients),
    )


def _judged(info: BackupInfo, outline: Outline, folder: Folder, sizes: Mapping[str, int]) -> BackupInfo:
    problem = next(filter(None, (size_problem(folder, sizes, file) for file in outline.files)), None)
    pairs = sum(file.pairs for file in outline.files)
    state: State = "damaged" if problem else "complete" if pairs else "empty"
    return dataclasses.replace(info, state=state, pairs=pairs, problem=problem)


def _expired(found: Sequence[_Found], keep: int, now: datetime.datetime) -> list[_Found]:
    """Return those of the backups, which are ordered by age, that have `keep` newer complete ones in their series."""
    newer: dict[tuple[object, ...], dict[str, bool]] = defaultdict(dict)
    expired = []
    for each in reversed(found):
        if (label := each.label) is None:
            continue
        kept = newer[_series(each.info, label)]
        # Only a backup with a sound log takes the place of one with a log.
        count = len(kept) if each.info.until is None else sum(kept.values())
        if count >= keep and not _may_be_running(each, now):
            expired.append(each)
        elif each.info.state == "complete":
            kept[label.id] = kept.get(label.id) or (each.info.until is not None and each.info.problem is None)
    return expired[::-1]


def _series(info: BackupInfo, label: Label) -> tuple[object, ...]:
    # A cluster has many URLs. But the copy of an embedded store's directory is another store with the same cluster id.
    path = label.origin.url if label.origin.url.startswith("embedded:") else None
    return info.folder.rpartition("/")[0], label.origin.identity, path, label.bounds, *label.kinds


def _may_be_running(found: _Found, now: datetime.datetime) -> bool:
    limit = (now - ABANDONED_AFTER).timestamp()
    is_recent = any(entry.changed is None or entry.changed > limit for entry in found.entries.values())
    return (found.info.state == "unfinished" or found.is_followed) and is_recent


def _delete(found: _Found) -> bool:
    """Delete the files of a backup, unless they have changed since they were listed."""
    if found.folder.entries() != found.entries:
        return False
    names = [name for name, entry in found.entries.items() if is_backup_file(name) and not entry.is_folder]
    # What describes the backup goes last, so that the next run finds the rest of an interrupted deletion.
    for name in sorted(names, key=lambda name: (name == MANIFEST, name == PLAN, name.endswith(".json"))):
        found.folder.remove(name)
    found.folder.remove_if_empty()
    return True
