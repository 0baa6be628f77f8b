"""Reads the plan and the manifest of a folder, and writes and reads the pages of a large manifest."""

import contextlib
import functools
import hashlib
import itertools
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folder.encryption import Recipients
from pytikv.backup.folder.folders import Folder
from pytikv.backup.folder.volumes import FileSizes
from pytikv.backup.format import manifests
from pytikv.backup.format.logs import has_log
from pytikv.backup.format.manifests import (
    MANIFEST,
    MAX_MANIFEST_BYTES,
    PLAN,
    BackupPlan,
    File,
    Label,
    Manifest,
    Outline,
    Page,
    PageList,
    TooLarge,
)
from pytikv.backup.format.parts import BackupPart


def read_plan(folder: Folder) -> BackupPlan | Label:
    """Read the plan. Raises BackupDamaged, and BackupError for a newer format."""
    return manifests.decode_plan(folder.read(PLAN, MAX_MANIFEST_BYTES), folder.path(PLAN))


def read_manifest(folder: Folder) -> Manifest | Outline | PageList:
    """Read the manifest. Raises like `read_plan`."""
    return manifests.decode_manifest_or_pages(folder.read(MANIFEST, MAX_MANIFEST_BYTES), folder.path(MANIFEST))


def read_outline(folder: Folder) -> Outline:
    """Read the manifest as an `Outline`, which needs no decryption. Raises the same errors as `read_plan`."""
    return outline_of(folder, read_manifest(folder))


def find_manifest(folder: Folder, sizes: Mapping[str, int]) -> Manifest | Outline | PageList:
    """Read the manifest, given the folder's listing `sizes`. Raises BackupError if there is no manifest."""
    if MANIFEST in sizes or lost_manifest(folder, sizes):
        return read_manifest(folder)
    if PLAN in sizes:
        raise BackupError(f"the backup in {folder} is unfinished: it has no {MANIFEST}")
    folder.check_name()
    raise BackupError(f"there is no backup in {folder}")


def lost_manifest(folder: Folder, names: Collection[str]) -> str | None:
    """Return an error message if the folder has a log but no manifest. A log proves that the manifest once existed."""
    if MANIFEST in names or not has_log(names):
        return None
    return f"{folder.path(MANIFEST)} is missing, although a log shows that the backup was complete"


def size_problem(folder: Folder, sizes: FileSizes, part: BackupPart | File) -> str | None:
    """Return an error message if the listing `sizes` lacks the file of `part` or has another size for it, else None."""
    size = sizes.get(part.file)
    if size == part.size:
        return None
    state = "missing" if size is None else f"damaged: it has {size:,} bytes instead of {part.size:,}"
    return f"{folder.path(part.file)} is {state}"


# --- manifest pages ---------------------------------------------------------------------------------------------------
# Writes and reads the manifest of a large backup in *pages*, of which only a few are in memory at a time.
#
# A page is a manifest of some consecutive parts, plain or encrypted. The file `MANIFEST` then has a `PageList`.


PAGE_PARTS: Final = 4096
_CACHED_PAGES: Final = 16
"""Enough for the pages that a binary search visits."""


class ManifestWriter:
    """Builds a backup's manifest from its parts, one volume at a time, and splits it into pages if it is large."""

    def __init__(self, folder: Folder, plan: BackupPlan, recipients: Recipients | None) -> None:
        self._folder = folder
        self._plan = plan
        self._recipients = recipients
        self._pages: list[Page] = []

    def add(self, parts: Sequence[BackupPart]) -> None:
        """Write the manifest pages for the parts of one volume. The last volume goes to `finish` instead."""
        for at in range(0, len(parts), PAGE_PARTS):
            self._write_page(parts[at : at + PAGE_PARTS])

    def finish(self, parts: Sequence[BackupPart], finished: str) -> tuple[bytes, Sequence[BackupPart | File]]:
        """Add the parts of the last volume. Return the contents of `manifest.json`, and the entries of all parts."""
        if not self._pages:
            with contextlib.suppress(TooLarge):
                return self._encode(Manifest(self._plan, parts, finished)), parts
        self.add(parts)
        label = manifests.label(self._plan, self._recipients.texts if self._recipients else [])
        pages = PageList(label, self._pages, finished)
        return manifests.wrap(pages, manifests.PAGED_FORMAT), outline_of(self._folder, pages).files

    def _write_page(self, parts: Sequence[BackupPart]) -> None:
        try:
            data = self._encode(Manifest(replace(self._plan, regions=[]), parts))
        except TooLarge:
            if len(parts) == 1:
                raise
            self._write_page(parts[: len(parts) // 2])
            self._write_page(parts[len(parts) // 2 :])
            return
        sha256 = hashlib.sha256(data).hexdigest()
        # With the hash in the name, two runs that write to one folder never replace each other's pages.
        name = f"manifest-{len(self._pages):06}-{sha256[:16]}.json"
        self._folder.write(name, data)
        self._pages.append(Page(name, len(data), sha256, len(parts)))

    def _encode(self, manifest: Manifest) -> bytes:
        if self._recipients is None:
            return manifests.encode(manifest)
        sealed = self._recipients.encrypt(manifests.encode(manifest))
        return manifests.encode(replace(manifests.outline(manifest, self._recipients.texts), sealed=sealed))


class Paged[T](Sequence[T]):
    """The entries of a paged manifest, loaded on demand by `read`. Any access may raise BackupDamaged."""

    def __init__(self, pages: Sequence[Page], read: Callable[[Page], Sequence[T]]) -> None:
        self._pages = pages
        self._read = functools.lru_cache(_CACHED_PAGES)(read)
        self._starts = [0, *itertools.accumulate(page.parts for page in pages)]

    def __len__(self) -> int:
        return self._starts[-1]

    def __iter__(self) -> Iterator[T]:
        return itertools.chain.from_iterable(map(self._read, self._pages))

    def __getitem__(self, at: Any) -> Any:
        if isinstance(at, slice):
            return [self[each] for each in range(len(self))[at]]
        at = range(len(self))[at]
        number = bisect_right(self._starts, at) - 1
        return self._read(self._pages[number])[at - self._starts[number]]

    def sound(self) -> Iterator[T]:
        """Iterate over the entries of the pages that are not damaged."""
        for page in self._pages:
            with contextlib.suppress(BackupDamaged):
                yield from self._read(page)


def read_page(folder: Folder, pages: PageList, page: Page) -> Manifest | Outline:
    """Read one page of a paged manifest, and check it against the root `pages`. Raises BackupDamaged."""
    data, where = folder.read(page.file, page.size), folder.path(page.file)
    if hashlib.sha256(data).hexdigest() != page.sha256:
        raise BackupDamaged(f"{where} is damaged: its SHA-256 is wrong")
    found = manifests.decode_manifest(data, where)
    if isinstance(found, Outline):
        stated = found.label, len(found.files)
    else:
        stated = manifests.label(found.plan, []), len(found.parts)
    if stated != (pages.label, page.parts):
        raise BackupDamaged(f"{where} is damaged: it is not what the manifest describes")
    return found


def outline_of(folder: Folder, found: Manifest | Outline | PageList) -> Outline:
    """Convert a plain, encrypted or paged manifest to an `Outline`."""
    if not isinstance(found, PageList):
        return manifests.outline(found)
    files = Paged(found.pages, lambda page: manifests.outline(read_page(folder, found, page)).files)
    return Outline(found.label, files, found.finished)
