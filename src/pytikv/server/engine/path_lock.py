"""A lock on a store's directory, so that only one process can open it.

The file `pytikv.lock` is locked with a POSIX record lock, which the kernel releases when the process ends, even by kill
-9. The file contains the process id for error messages. Record locks do not work within a process, and closing any
descriptor of the file releases them. So a table of open paths is checked first, and the file stays untouched if the
path is in the table.
"""

from __future__ import annotations

import fcntl
import os

from pytikv.errors import StorageError
from pytikv.rt.locks import mutex

_FILE_NAME = "pytikv.lock"
_guard = mutex()
_held: dict[str, int] = {}  # real path -> id of the process that opened it (forked children inherit the table)


def _in_use(path: str, pid: str) -> StorageError:
    where = "this process" if pid == str(os.getpid()) else f"process {pid}" if pid else "another process"
    return StorageError(
        f"{path} is in use by {where}: only one process at a time can open a store. To share a store between "
        "processes, run `pytikv serve` and connect to its URL"
    )


class PathLock:
    """This process's lock on a directory, held until `release`."""

    def __init__(self, path: str) -> None:
        """Create the directory if necessary and lock it. Raises StorageError."""
        try:
            os.makedirs(path, mode=0o700, exist_ok=True)
            self._real_path = os.path.realpath(path)
        except FileExistsError:
            raise StorageError(f"{path} is a file, not a directory") from None
        except (OSError, ValueError) as error:
            raise StorageError(f"cannot create the directory {path!r}: {_reason(error)}") from error
        self._pid = os.getpid()
        with _guard:
            holder = _held.get(self._real_path)
            if holder is not None:
                raise _in_use(path, str(holder))
            self._fd = self._claim(path)
            _held[self._real_path] = self._pid

    def _claim(self, path: str) -> int:
        file_path = os.path.join(self._real_path, _FILE_NAME)
        try:
            fd = os.open(file_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise StorageError(f"cannot write in {path}: {_reason(error)}") from error
        try:
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(fd, 0)
            os.pwrite(fd, b"%d\n" % self._pid, 0)
        except BlockingIOError:
            pid = os.pread(fd, 32, 0).decode("ascii", "replace").strip()
            os.close(fd)
            raise _in_use(path, pid) from None
        except OSError as error:
            os.close(fd)
            raise StorageError(f"cannot write in {path}: {_reason(error)}") from error
        return fd

    @property
    def is_ours(self) -> bool:
        """Whether this process took the lock; False in a child that was forked later."""
        return os.getpid() == self._pid

    def release(self) -> None:
        """Release the lock. Idempotent, and without effect in a forked child."""
        with _guard:
            if self._fd >= 0 and self.is_ours:
                os.close(self._fd)
                self._fd = -1
                _held.pop(self._real_path, None)


def _reason(error: Exception) -> str:
    return error.strerror if isinstance(error, OSError) and error.strerror else str(error)
