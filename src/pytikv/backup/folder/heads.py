"""Reads the heads of a log, and checks them against the other files. `plan/log_heads.py` says why."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupDamaged
from pytikv.backup.folder.folders import Folder, final_name
from pytikv.backup.format import logs, manifests
from pytikv.backup.format.logs import HEAD_NAME, Extent, Head
from pytikv.backup.format.parts import MAX_PART_BYTES
from pytikv.backup.moments import show
from pytikv.backup.plan import log_heads

_ATTEMPTS: Final = 3


class Reach(NamedTuple):
    """How far a log reaches.

    Attributes:
        stated: The furthest head, as it was written.
        shown: That head, with the later segments that the folder has.
        remarks: What a user of a moment from `stated.position` on should know.
        lost_head: The problem, if even later segments are left out because no head says where their run began.
    """

    stated: Head
    shown: Head
    remarks: tuple[str, ...] = ()
    lost_head: str = ""


def find_reach(folder: Folder, names: Collection[str], backup_id: str, extents: Iterable[Extent]) -> Reach:
    """Read the heads among `names`, and compare them with the log's other files. Raises BackupDamaged."""
    heads = _current_heads(folder, names, backup_id)
    stated = log_heads.furthest(heads.values())
    later = [file for file in extents if file.position > stated.position]
    ends = log_heads.last_files(later)
    cut = [file for file in later if file.last == ends[file.run].last and _was_cut_off(folder, file)]
    whole = [file for file in later if file not in cut]
    shown = log_heads.continued(heads, whole)
    remarks = [f"{folder.path(one.file)} is incomplete, and is left out" for one in _after(shown, cut)]
    if shown != stated:
        remarks.append(
            f"the head of the log in {folder} is older than its segments, which reach up to {show(shown.position)} "
            "and are used; if this folder is a copy, its last segments may be missing, so copy log-*.json again"
        )
    return Reach(stated, shown, tuple(remarks), _lost_head(folder, _after(shown, whole)))


def _after(head: Head, files: Iterable[Extent]) -> list[Extent]:
    return [file for file in files if file.position > head.position]


def _lost_head(folder: Folder, unplaced: Collection[Extent]) -> str:
    if not unplaced:
        return ""
    last = max(unplaced, key=lambda file: file.position)
    return f"{folder.path(logs.head_name(last.run))} is missing, which lists later segments up to {show(last.position)}"


def _was_cut_off(folder: Folder, file: Extent) -> bool:
    """Return whether the last file of a run is what a failed write has left. Nobody was told that it is stored."""
    # A bundle has only segments that were stored before.
    if file.is_bundle:
        return False
    if logs.states_size(file):
        return logs.size_problem(file) is not None
    try:
        logs.check_hash(file.file, folder.read(file.file, MAX_PART_BYTES))
    except ValueError:
        return True
    return False


def _current_heads(folder: Folder, names: Collection[str], backup_id: str) -> Mapping[str, Head]:
    for _ in range(_ATTEMPTS - 1):
        try:
            return _read_heads(folder, names, backup_id)
        except BackupDamaged:
            # A new run deletes the heads of earlier runs.
            names = folder.files()
    return _read_heads(folder, names, backup_id)


def _read_heads(folder: Folder, names: Collection[str], backup_id: str) -> Mapping[str, Head]:
    heads: dict[str, Head] = {}
    for match in filter(None, map(HEAD_NAME.match, names)):
        head = _read_head_or_copy(folder, match.string, names)
        if head.backup != backup_id:
            raise BackupDamaged(f"{folder.path(match.string)} is damaged: it belongs to another backup")
        heads[match["run"]] = head
    if not heads:
        raise BackupDamaged(f"{folder.path('log-*.json')} is missing, which lists the segments of the log")
    return heads


def _read_head_or_copy(folder: Folder, name: str, names: Iterable[str]) -> Head:
    try:
        return _read_head(folder, name)
    except BackupDamaged:
        # Where files cannot be renamed, a temporary copy stays until the head is completely written.
        copies: list[Head] = []
        for other in names:
            if other != name and final_name(other) == name:
                with contextlib.suppress(BackupDamaged):
                    copies.append(_read_head(folder, other))
        if not copies:
            raise
        return log_heads.furthest(copies)


def _read_head(folder: Folder, name: str) -> Head:
    return manifests.decode_head(Head, folder.read(name, MAX_PART_BYTES), folder.path(name))
