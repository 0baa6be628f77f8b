"""Divides the files of a large backup among subfolders, because a file system lists a folder only as a whole.

A *volume* has the parts of `VOLUME_REGIONS` consecutive regions of the plan. The first volume is the backup's own
folder, so a small backup has no subfolders. The name of a part includes its subfolder.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from pytikv.backup.folder.folders import Entry, Folder
from pytikv.backup.format.parts import VOLUME_NAME

VOLUME_REGIONS: Final = 4096


class Volume(NamedTuple):
    """A volume, with the numbers of its regions in the plan."""

    number: int
    regions: range

    @property
    def prefix(self) -> str:
        """What the names of its parts begin with."""
        return f"volume-{self.number:06}/" if self.number else ""

    def within(self, folder: Folder) -> Folder:
        """Return its own folder, given that of the backup."""
        return folder.child(self.prefix.rstrip("/")) if self.number else folder

    def entries(self, folder: Folder) -> dict[str, Entry]:
        """List its files, by their names in the backup."""
        return {self.prefix + name: entry for name, entry in self.within(folder).entries().items()}


def volumes_of(regions: int) -> list[Volume]:
    """Return the volumes of a plan with so many regions."""
    starts = range(0, regions, VOLUME_REGIONS)
    return [Volume(number, range(start, min(start + VOLUME_REGIONS, regions))) for number, start in enumerate(starts)]


def files_in_volumes(folder: Folder, names: Iterable[str]) -> Iterator[tuple[str, int]]:
    """Yield the name and the size of each file in those of a folder's entries `names` that are volumes."""
    for volume in filter(VOLUME_NAME.fullmatch, names):
        for name, size in folder.child(volume).files().items():
            yield f"{volume}/{name}", size


class FileSizes:
    """The sizes of a backup's files. `own` lists its folder. Only the listing of the latest subfolder is kept."""

    def __init__(self, folder: Folder, own: Mapping[str, int]) -> None:
        self._folder = folder
        self._listings = {"": own}

    def get(self, file: str) -> int | None:
        """Return the size of a file, or None if it is missing."""
        volume, _, name = file.rpartition("/")
        if volume not in self._listings:
            self._listings = {"": self._listings[""], volume: self._folder.child(volume).files()}
        return self._listings[volume].get(name)
