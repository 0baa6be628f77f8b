"""`list_backups` and `prune_backups`: find the backups below a folder, and delete those that have expired."""

import collections
import contextlib
import dataclasses
import datetime
import math
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv._support.daemon_threads import map_in_daemons
from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folder.claims import VOLUME_FILES, is_backup_file, remove_volumes
from pytikv.backup.folder.documents import lost_manifest, read_manifest, read_outline, read_plan, size_problem
from pytikv.backup.folder.folders import Entry, Folder
from pytikv.backup.folder.log_reader import Log
from pytikv.backup.folder.volumes import FileSizes, files_in_volumes
from pytikv.backup.format import manifests
from pytikv.backup.format.logs import has_log
from pytikv.backup.format.manifests import MANIFEST, PLAN, BackupPlan, Label, Outline
from pytikv.backup.format.parts import VOLUME_NAME
from pytikv.backup.listing import BackupInfo, State
from pytikv.backup.plan import retention
from pytikv.backup.plan.requests import Location
from pytikv.client.arguments import check_count
from pytikv.types import Timestamp

DEPTH: Final = 3

_NEVER: Final = datetime.datetime.min.replace(tzinfo=datetime.UTC)


class _Found(NamedTuple):
    info: BackupInfo
    folder: Folder
    entries: dict[str, Entry]
    label: Label | None = None
    finished: str = ""
    is_followed: bool = False
    """Whether a follower may still be writing the log, because none has recorded a stop."""


def list_backups(root: Location, *, storage_options: Mapping[str, Any] | None = None) -> list[BackupInfo]:
    """Return the backups in `root` and up to three levels below it, oldest first. Links are not followed.

    Raises:
        BackupError: `root` cannot be listed. A root that does not exist has no backups.
    """
    with Folder(root, storage_options) as folder:
        return [each.info for each in _search(folder)]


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
    with Folder(root, storage_options) as folder:
        found = _search(folder)
        expired = _expired(found, keep)
        infos = [each.info for each in expired]
        if dry_run or not expired:
            return infos
        if confirm is not None and not confirm(infos):
            return []
        # `confirm` may have waited long, and an unfinished backup may have continued meanwhile.
        return [each.info for each in expired if _delete(each)]


def _search(folder: Folder) -> list[_Found]:
    folder.check_name()
    return sorted(_walk(folder, folder.entries(), DEPTH), key=_age_order)


def _age_order(found: _Found) -> tuple[datetime.datetime, int, str, str]:
    return found.info.time or _NEVER, found.info.ts or 0, found.finished, found.info.folder


def _walk(folder: Folder, entries: dict[str, Entry], depth: int) -> Iterator[_Found]:
    if _is_backup(folder, entries):
        yield _examine(folder, entries)
        entries = _without_volumes(entries)
    for child in _children(folder, entries) if depth else ():
        try:
            inside = child.entries()
        except BackupError as error:
            yield _unreadable(child, error)
        else:
            yield from _walk(child, inside, depth - 1)


def _is_backup(folder: Folder, entries: dict[str, Entry]) -> bool:
    return PLAN in entries or (MANIFEST in entries and _is_a_manifest(folder, entries))


def _children(folder: Folder, entries: dict[str, Entry]) -> list[Folder]:
    names = [name for name, entry in entries.items() if entry.is_folder and name and name not in VOLUME_FILES]
    return [folder.child(name) for name in names]


def _unreadable(folder: Folder, error: BackupError) -> _Found:
    return _Found(BackupInfo(folder.name, "unreadable", problem=str(error)), folder, {})


def _without_volumes(entries: dict[str, Entry]) -> dict[str, Entry]:
    return {name: entry for name, entry in entries.items() if not VOLUME_NAME.fullmatch(name)}


def _is_a_manifest(folder: Folder, names: Iterable[str]) -> bool:
    """Return True if `manifest.json` belongs to a backup. Many other programs write a file with that name."""
    # Backup files beside it are proof enough. An interrupted deletion may have left only the manifest.
    if any(name != MANIFEST and is_backup_file(name) for name in names):
        return True
    try:
        read_manifest(folder)
    except BackupError:
        return False
    return True


def _examine(folder: Folder, entries: dict[str, Entry], *, checks_parts: bool = True) -> _Found:
    sizes = {name: entry.size for name, entry in entries.items() if is_backup_file(name) and not entry.is_folder}
    info = BackupInfo(folder.name, "unfinished", stored_bytes=sum(sizes.values()))
    try:
        in_volumes = sum(size for _, size in files_in_volumes(folder, entries if checks_parts else ()))
        info = dataclasses.replace(info, stored_bytes=info.stored_bytes + in_volumes)
        if MANIFEST not in entries:
            label = _label_of_plan(folder)
            info = _with_problem(info, lost_manifest(folder, sizes))
            found = _Found(_labelled(info, label), folder, entries, label)
        else:
            outline = read_outline(folder)
            label = outline.label
            info = _labelled(info, label)
            info = _judged(info, outline, folder, sizes) if checks_parts else _as_stated(info, outline)
            found = _Found(info, folder, entries, label, outline.finished)
        return _with_log(found, label, sizes) if has_log(sizes) else found
    except (BackupError, ValueError) as error:
        return _Found(dataclasses.replace(info, state="unreadable", problem=str(error)), folder, entries)


def _label_of_plan(folder: Folder) -> Label:
    plan = read_plan(folder)
    return manifests.label(plan, []) if isinstance(plan, BackupPlan) else plan


def _with_log(found: _Found, label: Label, sizes: Mapping[str, int]) -> _Found:
    info = found.info
    try:
        log = Log(found.folder, sizes, label.id, label.ts or 0)
    except BackupDamaged as error:
        return found._replace(info=_with_end(info, label.ts or 0, str(error)), is_followed=True)
    # The first full backup of a new service may be empty, while its log has all the data.
    if info.state == "empty" and log.head.runs:
        info = dataclasses.replace(info, state="complete")
    info = dataclasses.replace(_with_end(info, log.end, log.problem), ended=log.head.ended or None)
    return found._replace(info=info, is_followed=not log.head.is_stopped)


def _with_end(info: BackupInfo, end: int, problem: str | None) -> BackupInfo:
    return dataclasses.replace(_with_problem(info, problem), until=Timestamp(end).datetime, until_ts=Timestamp(end))


def _with_problem(info: BackupInfo, problem: str | None) -> BackupInfo:
    """Return `info` marked as damaged if there is a `problem`. An earlier problem is kept as the reason."""
    if problem is None:
        return info
    return dataclasses.replace(info, state="damaged", problem=info.problem or problem)


def _labelled(info: BackupInfo, label: Label) -> BackupInfo:
    ts = None if label.ts is None else Timestamp(label.ts)
    moment = ts.datetime if ts else datetime.datetime.fromisoformat(label.started).astimezone(datetime.UTC)
    return dataclasses.replace(
        info,
        time=moment,
        ts=ts,
        origin=label.origin.url,
        keyspace=label.origin.keyspace or None,
        kinds=tuple(label.kinds),
        partial=bool(label.bounds),
        encrypted=bool(label.recipients),
        store_id=label.origin.identity,
        range_id=label.bounds,
    )


def _judged(info: BackupInfo, outline: Outline, folder: Folder, sizes: Mapping[str, int]) -> BackupInfo:
    found = FileSizes(folder, sizes)
    pairs, problem = 0, None
    try:
        for file in outline.files:
            pairs += file.pairs
            problem = problem or size_problem(folder, found, file)
    except BackupDamaged as error:
        problem = str(error)
    state: State = "complete" if pairs else "empty"
    return _with_problem(dataclasses.replace(info, state=state, pairs=pairs), problem)


def _as_stated(info: BackupInfo, outline: Outline) -> BackupInfo:
    return dataclasses.replace(info, state="complete" if any(file.pairs for file in outline.files) else "empty")


def _expired(found: list[_Found], keep: int) -> list[_Found]:
    known = [each for each in found if each.label is not None]
    facts = [retention.Candidate(one.info, one.label, one.is_followed, _changed(one)) for one in known if one.label]
    return [known[at] for at in retention.expired(facts, keep, time.time())]


def _changed(found: _Found) -> float:
    # Object stores report no modification time for a subfolder, but a running backup keeps updating its ledger.
    entries = _without_volumes(found.entries).values()
    return max((math.inf if entry.changed is None else entry.changed for entry in entries), default=0)


def _delete(found: _Found) -> bool:
    """Delete the files of a backup and return True, unless they have changed since they were listed."""
    if found.folder.entries() != found.entries:
        return False
    names = [name for name, entry in found.entries.items() if is_backup_file(name) and not entry.is_folder]
    remove_volumes(found.folder, found.entries)
    # Delete the plan and the manifest last, so that the next call recognizes a partly deleted backup.
    for name in sorted(names, key=lambda name: (name == MANIFEST, name == PLAN, name.endswith(".json"))):
        found.folder.remove(name)
    found.folder.remove_if_empty()
    return True


# --- the survey -------------------------------------------------------------------------------------------------------
# What `doctor` and `maintain` need to know, at a cost that does not grow with the size of the backups.

MAX_CHECKED_PARTS: Final = 1000
"""S3 lists this many files in one request."""
_AT_ONCE: Final = 8


class Survey(NamedTuple):
    """The result of `survey_backups`: the `total` number of backups, and details of the `latest` ones.

    Those are all backups with a log, and the two newest complete ones of each database, kind and range. Their `pairs`
    and `stored_bytes` may be missing.
    """

    total: int
    latest: list[BackupInfo]


def survey_backups(root: Location, *, storage_options: Mapping[str, Any] | None = None) -> Survey:
    """A cheaper `list_backups`, which checks for missing parts only in backups of up to `MAX_CHECKED_PARTS` parts."""
    with Folder(root, storage_options) as folder:
        folder.check_name()
        found = _skim_all(folder)
        groups: dict[object, list[_Found]] = collections.defaultdict(list)
        for one in sorted(found, key=_age_order, reverse=True):
            if has_log(one.entries) or (MANIFEST in one.entries and one.label is None):
                groups[one.folder.name].append(one)
            elif MANIFEST in one.entries:
                groups[one.info.store_id, one.info.kinds, one.info.range_id].append(one)
        examined = map_in_daemons(_examine_newest, groups.values(), _AT_ONCE)
    return Survey(len(found), [info for infos in examined for info in infos])


def _skim_all(root: Folder) -> list[_Found]:
    first, level = _skim(root)
    found = [first]
    for _ in range(DEPTH):
        skimmed = map_in_daemons(_skim_child, level, _AT_ONCE)
        found += [one for one, _ in skimmed]
        level = [child for _, children in skimmed for child in children]
    return [one for one in found if one is not None]


def _skim_child(folder: Folder) -> tuple[_Found | None, list[Folder]]:
    try:
        return _skim(folder)
    except BackupError as error:
        return _unreadable(folder, error), []


def _skim(folder: Folder) -> tuple[_Found | None, list[Folder]]:
    """Return the backup in `folder` as its plan describes it, or None, and the subfolders to search."""
    entries = folder.entries_without_parts()
    if not _is_backup(folder, entries):
        return None, _children(folder, entries)
    found = _Found(BackupInfo(folder.name, "unfinished"), folder, entries)
    # Read only the plan here. If it is lost, the much larger manifest is read later.
    with contextlib.suppress(BackupError, ValueError):
        label = _label_of_plan(folder)
        found = _Found(_labelled(found.info, label), folder, entries, label)
    return found, _children(folder, _without_volumes(entries))


def _examine_newest(newest_first: list[_Found]) -> list[BackupInfo]:
    """Examine backups until two complete ones are found, which is enough to show that they follow a schedule."""
    infos: list[BackupInfo] = []
    for found in newest_first:
        infos.append(_examine_briefly(found).info)
        if sum(info.state == "complete" for info in infos) == 2:
            break
    return infos


def _examine_briefly(found: _Found) -> _Found:
    with contextlib.suppress(BackupError):
        if len(read_outline(found.folder).files) <= MAX_CHECKED_PARTS:
            return _examine(found.folder, found.folder.entries())
    return _examine(found.folder, found.entries, checks_parts=False)
