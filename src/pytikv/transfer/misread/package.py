"""Find the parts of an `.xlsx` or `.xlsb` file (ECMA-376, part 2).

Relationships say where the parts are, and not every program puts them where Excel does. Names have no case, and some
programs write them with backslashes.
"""

from __future__ import annotations

import posixpath
import zipfile
from typing import IO
from xml.etree import ElementTree

from pytikv.transfer.misread.xml_parts import attributes

__all__ = ["Package"]


class Package:
    """The parts in an archive. A missing part raises KeyError."""

    def __init__(self, archive: zipfile.ZipFile) -> None:
        self._archive = archive
        self._members = {name.replace("\\", "/").lower().lstrip("/"): name for name in archive.namelist()}
        self.main = self.related("", "officeDocument") or self._existing("xl/workbook.xml", "xl/workbook.bin") or ""
        """The name of the main part, which lists the sheets of a workbook. Empty if there is none."""

    def open(self, part: str) -> IO[bytes]:
        """Open a part."""
        return self._archive.open(self._members[part])

    def tree(self, part: str) -> ElementTree.Element:
        """Parse a part that is XML."""
        with self.open(part) as data:
            return ElementTree.parse(data).getroot()

    def styles(self) -> str | None:
        """Return the name of the part with the styles."""
        return self.related(self.main, "styles") or self._existing("xl/styles.xml", "xl/styles.bin")

    def related(self, source: str, kind_or_id: str) -> str | None:
        """Return the name of a part that `source` refers to, by the relationship's type or id."""
        folder, name = posixpath.split(source)
        listing = posixpath.join(folder, "_rels", f"{name}.rels")
        for link in map(attributes, self.tree(listing) if listing in self._members else ()):
            if kind_or_id in (link.get("Id"), link.get("Type", "").rpartition("/")[2]):
                target = posixpath.join("/", folder, link.get("Target", "").replace("\\", "/"))
                return self._existing(posixpath.normpath(target).lstrip("/").lower())
        return None

    def sheet(self, link: str) -> str:
        """Return the name of a sheet's part, by the id of its relationship."""
        part = self.related(self.main, link)
        if part is None:
            raise KeyError(f"the sheet {link} is missing")
        return part

    def _existing(self, *parts: str) -> str | None:
        return next((part for part in parts if part in self._members), None)
