"""The operations on files and standard streams that differ between POSIX and Windows.

Windows has these rules, of which Wine enforces only some:

* A file that any process has open cannot be replaced, renamed or deleted. Close a file before you do so.
* `fsync` needs a file that is open for writing, and a folder cannot be opened at all.
* Locks are mandatory: other processes cannot read the locked bytes.
* Names ignore case, and exclude `<>:"/\\|?*` and the names of devices, such as `nul`.
* Text files and pipes use a code page and CRLF unless a program states otherwise.
"""

import errno
import io
import os
import re
import sys
import time
from pathlib import Path
from typing import Any, BinaryIO, Final

if sys.platform == "win32":
    import msvcrt

    _LOCKED_BYTE: Final = 1 << 30
    """Lies behind the content of a lock file, which therefore stays readable."""
    _REPLACE_PAUSES_S: Final = (0.01, 0.05, 0.2, 0.5, 1.0)
    _SLASH_BEFORE_DRIVE: Final = re.compile(r"\A/(?=[A-Za-z]:)")

    def open_descriptor(path: str) -> int:
        """Open or create a private binary file for reading and writing."""
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_BINARY, 0o600)

    def read_start(descriptor: int, size: int) -> bytes:
        """Read the first bytes of a file. Threads must not share the descriptor without a lock."""
        os.lseek(descriptor, 0, os.SEEK_SET)
        return os.read(descriptor, size)

    def write_start(descriptor: int, data: bytes) -> None:
        """Overwrite the first bytes of a file. Threads must not share the descriptor without a lock."""
        os.lseek(descriptor, 0, os.SEEK_SET)
        os.write(descriptor, data)

    def lock(descriptor: int) -> None:
        """Lock a file until it is closed or the process ends. Raises BlockingIOError if another process has it."""
        os.lseek(descriptor, _LOCKED_BYTE, os.SEEK_SET)
        try:
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        except OSError:
            # With valid arguments there is no other failure, and Wine sets no error code.
            raise BlockingIOError(errno.EAGAIN, "the file is locked") from None

    def open_to_sync(path: Path) -> BinaryIO:
        """Open an existing file for reading and for `os.fsync`."""
        return path.open("r+b")

    def replace(source: Path, target: Path) -> None:
        """Rename a file over another. Waits up to two seconds while a reader or a virus scanner has either open."""
        for pause_s in _REPLACE_PAUSES_S:
            try:
                source.replace(target)
            except PermissionError:
                time.sleep(pause_s)
            else:
                return
        try:
            source.replace(target)
        except PermissionError as error:
            error.strerror = f"{error.strerror} (if another program has the file open, close it)"
            raise

    def copy_mode(source: Path, target: str) -> None:
        """Give a file the POSIX permissions of another. Windows could only make it read-only, and so undeletable."""

    def has_own_mode(found: os.stat_result) -> bool:
        """Return True if a file has POSIX permissions and belongs to this user."""
        return False

    def path_in_url(text: str) -> str:
        """Return the local path for the decoded path of a URL, in which a slash may precede a drive letter."""
        return _SLASH_BEFORE_DRIVE.sub("", text)

    def shell_word(text: str) -> str:
        """Quote a path or a URL for a command that the user may paste. cmd knows no single quotes."""
        return f'"{text}"'

    def use_portable_streams() -> None:
        """Make redirected standard streams behave as on POSIX: UTF-8, LF and BrokenPipeError.

        `PYTHONIOENCODING` still overrides the encoding.
        """
        encoding = None if os.environ.get("PYTHONIOENCODING") else "utf-8"
        if isinstance(sys.stdin, io.TextIOWrapper) and sys.stdin is sys.__stdin__ and not sys.stdin.isatty():
            sys.stdin.reconfigure(encoding=encoding, errors=sys.stdin.errors)
        for name in ("stdout", "stderr"):
            stream = getattr(sys, name)
            if stream is not None and stream is getattr(sys, f"__{name}__") and not stream.isatty():
                data = io.BufferedWriter(_Redirected(stream.fileno(), "w", closefd=False))
                setattr(sys, name, io.TextIOWrapper(data, encoding or stream.encoding, "backslashreplace", "", True))

    class _Redirected(io.FileIO):
        def write(self, data: Any, /) -> int:
            try:
                return super().write(data)
            except OSError as error:
                # The C runtime reports a pipe without a reader as an invalid argument.
                if error.errno == errno.EINVAL:
                    raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from None
                raise

else:
    import fcntl
    import shlex
    import shutil

    def open_descriptor(path: str) -> int:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def read_start(descriptor: int, size: int) -> bytes:
        return os.pread(descriptor, size, 0)

    def write_start(descriptor: int, data: bytes) -> None:
        os.pwrite(descriptor, data, 0)

    def lock(descriptor: int) -> None:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def open_to_sync(path: Path) -> BinaryIO:
        return path.open("rb")

    def replace(source: Path, target: Path) -> None:
        source.replace(target)

    def copy_mode(source: Path, target: str) -> None:
        shutil.copymode(source, target)

    def has_own_mode(found: os.stat_result) -> bool:
        return found.st_uid == os.geteuid()

    def path_in_url(text: str) -> str:
        return text

    def shell_word(text: str) -> str:
        return shlex.quote(text)

    def use_portable_streams() -> None:
        pass


def is_absent(path: Path) -> bool:
    """Return True if `path` does not exist. Unlike `not path.exists()`, return False if permission is denied."""
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, (FileNotFoundError, NotADirectoryError))
    return False
