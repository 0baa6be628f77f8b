"""Lets only one backup run use a folder at a time, so that a run that reports success can be restored.

The plan file identifies the owner. A new run creates it exclusively, and a run that starts over replaces it. The run
then deletes the parts of earlier runs, but only if there is no manifest. A finishing run creates the manifest
exclusively, and then rereads the plan. So of two overlapping runs, at least one sees the other and fails, even on a
server that ignores exclusive creation.
"""

import contextlib
import itertools
from collections.abc import Iterable, Sequence

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folder.documents import lost_manifest, read_outline
from pytikv.backup.folder.folders import TEMPORARY, Folder, Unreadable, final_name
from pytikv.backup.folder.volumes import FileSizes, Volume
from pytikv.backup.format import manifests
from pytikv.backup.format.logs import is_log_file
from pytikv.backup.format.manifests import (
    CONTROL_FILE,
    LEDGER,
    MANIFEST,
    MAX_MANIFEST_BYTES,
    PAGE_NAME,
    PLAN,
    VOLUME_LEDGER,
    BackupPlan,
    File,
    Label,
)
from pytikv.backup.format.parts import PART_NAME, VOLUME_NAME, BackupPart, stem_of

VOLUME_FILES = frozenset({"lost+found"})


def is_backup_file(name: str) -> bool:
    """Return whether a backup writes files with this name."""
    name = final_name(name)
    if any(pattern.fullmatch(name) for pattern in (PART_NAME, PAGE_NAME, VOLUME_LEDGER)):
        return True
    return name in (PLAN, MANIFEST, LEDGER, CONTROL_FILE) or is_log_file(name)


def remove_volumes(folder: Folder, names: Iterable[str]) -> None:
    """Delete the backup files in each volume subfolder among `names`, and then the subfolder if it is empty."""
    for volume in map(folder.child, filter(VOLUME_NAME.fullmatch, names)):
        for name in filter(is_backup_file, volume.files()):
            volume.remove(name)
        volume.remove_if_empty()


class Claim:
    """One backup run's ownership of a folder. Nothing is changed before `begin` or `resume`.

    Raises BackupError unless the folder is new, is empty or holds an unfinished backup.
    """

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._plan = b""
        self._id = ""
        names = set(folder.files()) - VOLUME_FILES
        if MANIFEST in names and PLAN in names:
            raise self._complete()
        if problem := lost_manifest(folder, names):
            raise BackupDamaged(
                f"{problem}: put it back, or use a new folder. `restore --skip-damaged` still reads this one"
            )
        self._temporary = {name for name in names if TEMPORARY.fullmatch(name) and is_backup_file(name)}
        self._volumes = {name for name in names if PLAN in names and VOLUME_NAME.fullmatch(name)}
        names -= self._temporary | self._volumes
        if foreign := sorted(name for name in names if PLAN not in names or not is_backup_file(name)):
            raise BackupError(f"{folder} holds other files, such as {foreign[0]!r}: use a new or empty folder")
        self.is_used = PLAN in names
        self.parts = names - {PLAN}

    def earlier_plan(self) -> BackupPlan | Label:
        """Return the plan of the unfinished backup. An encrypted backup has only a label."""
        try:
            self._plan = self._folder.read(PLAN, MAX_MANIFEST_BYTES)
            return manifests.decode_plan(self._plan, self._folder.path(PLAN))
        except BackupDamaged as error:
            raise BackupDamaged(f"{error}; discard the unfinished backup with --start-over") from None

    def resume(self, plan: BackupPlan) -> None:
        """Continue with the plan that `earlier_plan` has returned."""
        self._id = plan.id
        self._remove(self._temporary)

    def begin(self, plan: BackupPlan | Label) -> None:
        """Write a new plan, and delete what earlier runs have left."""
        self._plan, self._id = manifests.encode(plan), plan.id
        self._folder.create()
        if self.is_used:
            self._folder.write(PLAN, self._plan)
        elif not self._folder.write_new(PLAN, self._plan):
            raise self._taken()
        if MANIFEST in self._folder.files():
            raise self._complete()
        self._remove([*self._temporary, *self.parts])
        remove_volumes(self._folder, self._volumes)
        self.parts = set()

    def remove_temporary_files(self, volume: Volume, parts: Sequence[BackupPart]) -> None:
        """Delete the temporary files that killed workers or runs left behind while writing `parts`."""
        stems, folder = {stem_of(part.file) for part in parts}, volume.within(self._folder)
        for name in filter(TEMPORARY.fullmatch, folder.files()):
            if volume.prefix + stem_of(final_name(name)) in stems:
                folder.remove(name)

    def finish(self, manifest: bytes, parts: Sequence[BackupPart | File]) -> None:
        """Write the manifest, and raise BackupError unless it and all `parts` are then present in the folder."""
        if refusal := self._examine(parts, None):
            raise refusal
        if not self._folder.write_new(MANIFEST, manifest):
            raise self._complete()
        if refusal := self._examine(parts, manifest):
            with contextlib.suppress(BackupError):
                if self._holds(MANIFEST, manifest):
                    self._folder.remove(MANIFEST)
            raise refusal

    def _examine(self, parts: Sequence[BackupPart | File], manifest: bytes | None) -> BackupError | None:
        """Return an error if another run owns the folder or a written file is missing, else None."""
        sizes = self._folder.files()
        if PLAN in sizes and not self._holds(PLAN, self._plan):
            self._withdraw(parts, has_manifest=MANIFEST in sizes)
            return self._taken()
        expected = {PLAN: len(self._plan)}
        if manifest is not None:
            expected[MANIFEST] = len(manifest)
            if MANIFEST in sizes and not self._holds(MANIFEST, manifest):
                return self._complete()
        advice = "run the backup again" if PLAN in sizes else "use a new folder"
        found = FileSizes(self._folder, sizes)
        try:
            for name, size in itertools.chain(expected.items(), ((part.file, part.size) for part in parts)):
                if found.get(name) != size:
                    path = self._folder.path(name)
                    return BackupError(f"{path} was written, but is now missing or changed: {advice}")
        except BackupDamaged as error:
            # The parts of a large backup are read back from the pages of its manifest.
            return BackupError(f"{error}: {advice}")
        return None

    def _withdraw(self, parts: Sequence[BackupPart | File], *, has_manifest: bool) -> None:
        """Delete this run's parts from a folder that another run has taken over, unless its manifest lists them."""
        with contextlib.suppress(BackupError):
            if not has_manifest or read_outline(self._folder).label.id != self._id:
                self._remove(part.file for part in parts)

    def _holds(self, name: str, data: bytes) -> bool:
        try:
            return self._folder.read(name, len(data)) == data
        except Unreadable as error:
            raise error.as_outage() from None
        except BackupDamaged:
            return False

    def _remove(self, names: Iterable[str]) -> None:
        for name in names:
            self._folder.remove(name)

    def _complete(self) -> BackupError:
        return BackupError(f"{self._folder} already holds a complete backup: use a new folder")

    def _taken(self) -> BackupError:
        return BackupError(f"another backup has taken over {self._folder}: use a new folder")
