"""Divides the files of a large backup among subfolders, because a file system lists a folder only as a whole.

A *volume* has the parts of `VOLUME_REGIONS` consecutive regions of the plan. The first volume is the backup's own
folder, so a small backup has no subfolders. The name of a part includes its subfolder.
"""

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
        """The subfolder path that precedes the names of this volume's parts. Empty for the first volume."""
        return f"volume-{self.number:06}/" if self.number else ""

    def within(self, folder: Folder) -> Folder:
        """Return this volume's folder, given the backup's `folder`."""
        return folder.child(self.prefix.rstrip("/")) if self.number else folder

    def entries(self, folder: Folder) -> dict[str, Entry]:
        """List this volume's files, by their paths relative to the backup's `folder`."""
        return {self.prefix + name: entry for name, entry in self.within(folder).entries().items()}


def volumes_of(regions: int) -> list[Volume]:
    """Return the volumes for a plan whose number of regions is `regions`."""
    starts = range(0, regions, VOLUME_REGIONS)
    return [Volume(number, range(start, min(start + VOLUME_REGIONS, regions))) for number, start in enumerate(starts)]


def files_in_volumes(folder: Folder, names: Iterable[str]) -> Iterator[tuple[str, int]]:
    """Yield the relative path and the size of each file in the volume subfolders among `names`."""
    for volume in filter(VOLUME_NAME.fullmatch, names):
        for name, size in folder.child(volume).files().items():
            yield f"{volume}/{name}", size


class FileSizes:
    """Looks up file sizes across volumes. `own` is the top folder's listing. One subfolder's listing is cached."""

    def __init__(self, folder: Folder, own: Mapping[str, int]) -> None:
        self._folder = folder
        self._listings = {"": own}

    def get(self, file: str) -> int | None:
        """Return the size of a file, or None if it is missing."""
        volume, _, name = file.rpartition("/")
        if volume not in self._listings:
            self._listings = {"": self._listings[""], volume: self._folder.child(volume).files()}
        return self._listings[volume].get(name)
