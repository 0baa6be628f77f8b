"""Writes the files of a local folder so that each appears whole, and is on disk when the call returns."""

from __future__ import annotations

import errno
import os
import re
from pathlib import Path
from typing import Final

from pytikv.transfer.dumper import replace_atomically, sync_directory

TEMPORARY: Final = re.compile(r"\.(.+)\.[0-9]+\.part")
"""The name of a file while it is written. The group is its final name."""

_NO_LINKS: Final = frozenset({errno.EPERM, errno.ENOTSUP, errno.ENOSYS, errno.EINVAL})


def create_private(folder: Path) -> None:
    """Create a folder and its missing parents, for their owner alone. Folders that exist keep their mode."""
    for each in [*reversed(folder.parents), folder]:
        if not each.is_dir():
            each.mkdir(mode=0o700, exist_ok=True)
            sync_directory(each.parent)


def write(path: Path, data: bytes, *, exclusive: bool) -> None:
    """Write a file. With `exclusive`, raises FileExistsError instead of replacing a file."""
    with replace_atomically(path, _link if exclusive else Path.replace) as out:
        out.write(data)


def _link(temporary: Path, path: Path) -> None:
    try:
        os.link(temporary, path)
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        # Without hard links, as on FAT and some network shares, an empty file reserves the name for a moment.
        path.touch(exist_ok=False)
        temporary.replace(path)
