"""Reads the plan and the manifest of a folder."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from pytikv.backup.errors import BackupError
from pytikv.backup.folder.folders import Folder
from pytikv.backup.folder.manifest_pages import outline_of
from pytikv.backup.folder.volumes import FileSizes
from pytikv.backup.format import manifests
from pytikv.backup.format.logs import has_log
from pytikv.backup.format.manifests import (
    MANIFEST,
    MAX_MANIFEST_BYTES,
    PLAN,
    File,
    Label,
    Manifest,
    Outline,
    PageList,
    Plan,
)
from pytikv.backup.format.parts import Part


def read_plan(folder: Folder) -> Plan | Label:
    """Read the plan. Raises BackupDamaged, and BackupError for a newer format."""
    return manifests.decode_plan(folder.read(PLAN, MAX_MANIFEST_BYTES), folder.path(PLAN))


def read_manifest(folder: Folder) -> Manifest | Outline | PageList:
    """Read the manifest. Raises like `read_plan`."""
    return manifests.decode_manifest_or_pages(folder.read(MANIFEST, MAX_MANIFEST_BYTES), folder.path(MANIFEST))


def read_outline(folder: Folder) -> Outline:
    """Read what the manifest says without any key. Raises like `read_plan`."""
    return outline_of(folder, read_manifest(folder))


def find_manifest(folder: Folder, sizes: Mapping[str, int]) -> Manifest | Outline | PageList:
    """Read the manifest of a folder that has the files `sizes`. Raises BackupError if there is none."""
    if MANIFEST in sizes or lost_manifest(folder, sizes):
        return read_manifest(folder)
    if PLAN in sizes:
        raise BackupError(f"the backup in {folder} is unfinished: it has no {MANIFEST}")
    folder.check_name()
    raise BackupError(f"there is no backup in {folder}")


def lost_manifest(folder: Folder, names: Collection[str]) -> str | None:
    """Return the problem if a backup without a manifest was once complete. A log begins only after the manifest."""
    if MANIFEST in names or not has_log(names):
        return None
    return f"{folder.path(MANIFEST)} is missing, although a log shows that the backup was complete"


def size_problem(folder: Folder, sizes: FileSizes, part: Part | File) -> str | None:
    """Return what the listing `sizes` shows to be wrong with a part, if anything."""
    size = sizes.get(part.file)
    if size == part.size:
        return None
    state = "missing" if size is None else f"damaged: it has {size:,} bytes instead of {part.size:,}"
    return f"{folder.path(part.file)} is {state}"
