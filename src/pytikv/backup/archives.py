"""A complete backup, opened to be read."""

from __future__ import annotations

import functools
import logging
from collections.abc import Iterator, Mapping
from typing import Final, Literal

from msgspec.structs import replace

from pytikv.backup import manifests
from pytikv.backup.encryption import Identity
from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folders import Folder, Location
from pytikv.backup.job import Job
from pytikv.backup.logs import Log, Segment, has_log
from pytikv.backup.manifests import MANIFEST, PLAN, File, Manifest, Outline
from pytikv.backup.markers import MARKER_PREFIX
from pytikv.backup.moments import show
from pytikv.backup.overlays import Overlay
from pytikv.backup.parts import Block, Part, unpack
from pytikv.backup.spans import Span
from pytikv.backup.steps import Write
from pytikv.types import Timestamp

logger: Final = logging.getLogger("pytikv.backup")


def find_manifest(folder: Folder, sizes: Mapping[str, int]) -> Manifest | Outline:
    """Read the manifest of a folder that has the files `sizes`. Raises BackupError if there is none."""
    if MANIFEST in sizes:
        return manifests.read(folder)
    if PLAN in sizes:
        raise BackupError(f"the backup in {folder} is unfinished: it has no {MANIFEST}")
    folder.check_name()
    raise BackupError(f"there is no backup in {folder}")


def size_problem(folder: Folder, sizes: Mapping[str, int], part: Part | File) -> str | None:
    """Return what the listing `sizes` shows to be wrong with a part, if anything."""
    size = sizes.get(part.file)
    if size == part.size:
        return None
    state = "missing" if size is None else f"damaged: it has {size:,} bytes instead of {part.size:,}"
    return f"{folder.path(part.file)} is {state}"


class Archive:
    """The manifest of a folder, and its parts. `identity` is needed if they are encrypted.

    Raises BackupError if the folder holds no complete backup, or if the identity does not open it. After
    `move_to`, the pairs are those of a later moment, and the archive must be closed.
    """

    def __init__(self, folder: Folder, identity: Location | None = None) -> None:
        secret = None if identity is None else Identity(identity)
        self.folder = folder
        self._sizes = folder.files()
        found = find_manifest(folder, self._sizes)
        self.manifest = self._unseal(found, secret) if isinstance(found, Outline) else found
        self._decrypt = secret.decrypt if secret and isinstance(found, Outline) else None
        self.plan = self.manifest.plan
        self.parts = self.manifest.parts
        self.catalogs = [key for part in self.parts for key in part.catalogs]
        self.ts: int | None = self.plan.ts
        """The timestamp of the transactional pairs."""
        self.overlay: Overlay | None = None

    def close(self) -> None:
        """Delete the temporary file."""
        if self.overlay is not None:
            self.overlay.close()

    @functools.cached_property
    def log(self) -> Log | None:
        """The log, if there is one. Raises BackupDamaged."""
        return Log(self.folder, self._sizes, self.plan.id, self.plan.ts or 0) if has_log(self._sizes) else None

    def changes(self, segment: Segment) -> list[Write]:
        """Check a segment of the log, and return its changes. Raises BackupDamaged."""
        assert self.log is not None
        return self.log.read(segment, self._decrypt)

    def move_to(self, moment: Timestamp | Literal["latest"], job: Job) -> None:
        """Read the log up to a moment. Raises BackupError if it does not cover that moment."""
        if (log := self.log) is None:
            raise BackupError(f"the backup in {self.folder} has no log, which `backup --follow` writes: leave out --to")
        ts = log.head.position if moment == "latest" else int(moment)
        if log.end < ts <= log.head.position:
            raise BackupDamaged(f"{log.missing}: put it in its place, or go only --to {log.end}")
        if not log.start <= ts <= log.end:
            covered = f"{show(log.start)} to {show(log.end)}"
            raise BackupError(f"the backup in {self.folder} does not cover {show(ts)}, only the span from {covered}")
        if moment == "latest" and log.head.ended:
            logger.warning("the log in %s ends at %s, because %s", self.folder, show(ts), log.head.ended)
        self.overlay = overlay = Overlay()
        damage: list[tuple[int, str]] = []
        segments, step = list(log.up_to(ts)), job.step("reading the log")

        def add(at: int) -> None:
            try:
                changes = self.changes(segments[at])
            except BackupDamaged as error:
                return damage.append((segments[at - 1].position if at else log.start, str(error)))
            overlay.add(changes, ts)
            step.advance("txn", sum(change[0] <= ts for change in changes), 0)

        step.run(add, range(len(segments)))
        for sound, problem in sorted(damage):
            raise BackupDamaged(f"{problem}: put a sound copy in its place, or go only --to {sound}")
        self.ts, self.catalogs, job.report.changes = ts, overlay.catalogs(self.catalogs), step.report.pairs

    def _unseal(self, outline: Outline, secret: Identity | None) -> Manifest:
        recipients, where = outline.label.recipients, self.folder.path(MANIFEST)
        advice = (
            f"the backup in {self.folder} is encrypted to {' and '.join(recipients)}: "
            "give the file with the matching secret key as --identity"
        )
        if secret is None:
            raise BackupError(advice)
        try:
            plain = secret.decrypt(outline.sealed)
        except ValueError:
            raise BackupError(f"the identity does not fit; {advice}") from None
        manifest = manifests.decode_manifest(plain, where)
        if isinstance(manifest, Outline) or manifests.outline(manifest, recipients) != replace(outline, sealed=b""):
            raise BackupDamaged(f"{where} is damaged: its readable half does not match its encrypted half")
        return manifest

    def damage(self, part: Part) -> str | None:
        """Return what is wrong with a part, as far as that shows without reading it."""
        return size_problem(self.folder, self._sizes, part)

    def require(self, parts: list[Part]) -> None:
        """Raise BackupDamaged for what shows without reading `parts`: gaps, missing files and wrong sizes."""
        for gap in self.manifest.gaps():
            raise BackupDamaged(f"{self.folder.path(MANIFEST)} is damaged: {gap}")
        for problem in filter(None, map(self.damage, parts)):
            raise BackupDamaged(problem)

    def has_data(self, span: Span) -> bool:
        """Return whether there are pairs in `span`. A damaged part counts as having some."""
        parts = [part for part in self.parts if part.pairs and part.span.overlaps(span)]
        try:
            # Only the first and the last part can reach beyond the span.
            return len(parts) > 2 or any(block.keys for part in parts for block in self.read(part, span))
        except BackupDamaged:
            return True

    def read(self, part: Part, span: Span) -> Iterator[Block]:
        """Check a whole part, then iterate over its blocks, cut to `span`. Raises BackupDamaged."""
        saved = self.read_saved(part, span)
        return saved if self.overlay is None else self.overlay.blocks(span, saved)

    def read_saved(self, part: Part, span: Span) -> Iterator[Block]:
        """Like `read`, without the changes of the log."""
        try:
            found, blocks = unpack(
                part.file, self.folder.read(part.file, part.size), self.plan.id, MARKER_PREFIX, self._decrypt
            )
            # Manifests of earlier releases list no catalogs.
            if replace(found, catalogs=part.catalogs) != part:
                raise ValueError("it is not what the manifest describes")
        except (ValueError, RecursionError) as error:
            raise BackupDamaged(f"{self.folder.path(part.file)} is damaged: {error}") from None
        for block in blocks:
            if not block.end or block.end > span.start:
                block = block.within(span)
                yield block
                if block.end == span.end:
                    return
