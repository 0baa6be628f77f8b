"""A pytest plugin that keeps the temporary files of a run in memory, and removes them at its end.

A store in a folder spends most of its time waiting for the disk, and no test can see whether a write has reached it.
If `TMPDIR` is set, the files go there instead, and pytest keeps those of its last runs.
"""

import os
import shutil
import tempfile

import pytest

_MEMORY = "/dev/shm"
_NEEDED_BYTES = 4 << 30


def _is_usable(folder):
    """Containers often have a small /dev/shm, or forbid programs in it, which some tests install."""
    if os.name != "posix" or not os.access(folder, os.W_OK):
        return False
    return shutil.disk_usage(folder).free >= _NEEDED_BYTES and not os.statvfs(folder).f_flag & os.ST_NOEXEC


def pytest_configure(config: pytest.Config) -> None:
    # The workers of xdist inherit the variable.
    if "TMPDIR" in os.environ or not _is_usable(_MEMORY):
        return
    folder, patch = tempfile.mkdtemp(prefix="pytikv-", dir=_MEMORY), pytest.MonkeyPatch()
    config.add_cleanup(lambda: shutil.rmtree(folder, ignore_errors=True))
    config.add_cleanup(patch.undo)
    patch.setenv("TMPDIR", folder)
    patch.setattr(tempfile, "tempdir", folder)
