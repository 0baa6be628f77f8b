"""Replace a file in one durable step."""

import contextlib
import os
import secrets
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

from pytikv._support.files import replace


@contextlib.contextmanager
def replace_atomically(
    path: Path, publish: Callable[[Path, Path], object] = replace, *, mode: int = 0o666
) -> Iterator[BinaryIO]:
    """Open a temporary file that replaces `path` at the end of the block, synced. If the block raises, delete it.

    `publish` gives the temporary file its final name. The umask applies to `mode`.
    """
    # The process id is not unique: threads share it, and a container that starts again after a kill has the same one.
    # All releases know the temporary files in a backup's folder by this name.
    temporary = path.with_name(f".{path.name}.{secrets.randbits(32)}.part")
    try:
        with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as out:
            yield out
            out.flush()
            os.fsync(out.fileno())
        publish(temporary, path)
    except OSError as error:
        if error.filename == str(temporary):
            error.filename = str(path)
        raise
    finally:
        temporary.unlink(missing_ok=True)
    sync_directory(path.parent)


def sync_directory(directory: Path) -> None:
    """Make the rename durable. Not possible, and not needed, where directories cannot be opened."""
    with contextlib.suppress(OSError):
        handle = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)
