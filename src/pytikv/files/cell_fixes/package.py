"""Read the zip archive of a workbook: find its members, which the standard calls *parts*, and search their XML.

In `.xlsx` and `.xlsb` (ECMA-376, part 2), relationship files say where the parts are, and not every tool puts them
where Excel does. Part names are case-insensitive, and some tools write them with backslashes.
"""

import posixpath
import re
import zipfile
from collections.abc import Iterator
from typing import IO, Any, BinaryIO, Final
from xml.etree import ElementTree

_CHUNK_BYTES: Final = 1 << 20
_LONGEST_MATCH: Final = 512


class Package:
    """The members (*parts*) of an `.xlsx` or `.xlsb` archive. A missing part raises KeyError.

    The caller closes `file`.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._archive = zipfile.ZipFile(file)
        self._members = {name.replace("\\", "/").lower().lstrip("/"): name for name in self._archive.namelist()}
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


def contains(data: IO[bytes], pattern: re.Pattern[bytes]) -> bool:
    """Return True if `pattern` occurs in an archive member, and close it. That is much faster than parsing the XML.

    Without a match the whole member is read, which verifies its checksum.
    """
    tail = b""
    with data:
        while chunk := data.read(_CHUNK_BYTES):
            if pattern.search(tail + chunk):
                return True
            tail = chunk[-_LONGEST_MATCH:]
    return False


def tags(data: IO[bytes], pattern: re.Pattern[bytes]) -> Iterator[Any]:
    """Yield the groups of each match of `pattern`, which must lie within one XML tag, and close `data`."""
    rest = b""
    with data:
        while chunk := data.read(_CHUNK_BYTES):
            whole, bracket, cut = (rest + chunk).rpartition(b">")
            yield from pattern.findall(whole + bracket)
            # Keep only the unfinished tag for the next read. The text between tags may be long, and is not needed.
            rest = cut[cut.rfind(b"<") :][:_CHUNK_BYTES]


def local_name(name: str) -> str:
    """Return a name without its namespace."""
    return name.rpartition("}")[2]


def attributes(element: ElementTree.Element) -> dict[str, str]:
    """Return the attributes of an element by their local names."""
    return {local_name(name): value for name, value in element.items()}
