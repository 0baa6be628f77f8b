"""Opens the fsspec file system for a URL, and adds timeouts and reconnection where they may be missing.

fsspec does not say whether a file system is thread-safe, reconnects, or ever times out, and SFTP does none of these. So
all but a few known file systems get their own connection and thread, which are discarded after any error.
"""

import contextlib
import posixpath
import queue
import secrets
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any, Final

import fsspec  # type: ignore[import-untyped]  # it has no annotations

from pytikv.backup.folder.s3 import S3FileSystem
from pytikv.rt import interruptible
from pytikv.rt.locks import OuterMutex

TIMEOUT_S: Final = 60.0
"""The timeout of one request, before the allowance for transferring its data."""
_LISTING_S: Final = 240.0
"""The extra time that is allowed for a listing, whose size is unknown."""
_SLOWEST_BYTES_PER_S: Final = 16 << 10
_CLOSING_S: Final = 5.0
_TRUSTED: Final = ("file://", "local://", "memory://")
_S3: Final = ("s3://", "s3a://")
_SFTP: Final = ("sftp://", "ssh://")
_WITHOUT_OTHERS: Final = 0o770
_OBJECT_STORES: Final = ("gs://", "gcs://", "abfs://", "az://")
"""On these object stores, writes are already atomic, and renaming would copy the object."""

_Request = Callable[["_Connection"], Any]


def open_file_system(url: str, options: Mapping[str, Any]) -> tuple[Any, str]:
    """Return a file system that threads may share, and the URL's path in it. Raises the errors of its library."""
    if url.startswith(_TRUSTED):
        fs, root = fsspec.core.url_to_fs(url, **options)
        return fs, root
    if url.startswith(_S3):
        s3 = S3FileSystem(url, options)
        return s3, s3.root
    guarded = GuardedFileSystem(url, options)
    return guarded, guarded.root


class GuardedFileSystem:
    """Wraps an fsspec file system: one call at a time, with a timeout, reconnecting after errors. It must be closed."""

    def __init__(self, url: str, options: Mapping[str, Any]) -> None:
        self._url = url
        self._options = options
        self._lock = OuterMutex()
        self._connection: _Connection | None = None
        self.root: str = self._run(lambda connection: connection.root)
        self.async_impl: bool = self._run(lambda connection: connection.fs.async_impl)

    def close(self) -> None:
        """Close the connection. A later call reconnects."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _run(self, request: _Request, data_s: float = 0.0) -> Any:
        with self._lock:
            if self._connection is None:
                self._connection = _Connection(self._url, self._options)
            try:
                return self._connection.run(request, TIMEOUT_S + data_s)
            except BaseException as error:
                is_answer = isinstance(error, (FileNotFoundError, FileExistsError)) and self._connection.is_open
                if not is_answer:
                    self.close()
                raise

    def invalidate_cache(self) -> None:
        """Forget earlier listings."""
        if self._connection is not None:
            self._run(lambda connection: connection.fs.invalidate_cache())

    def ls(self, path: str, *, detail: bool) -> Any:
        """List a folder."""
        return self._run(lambda connection: connection.fs.ls(path, detail=detail), _LISTING_S)

    def info(self, path: str) -> Any:
        """Describe a file."""
        return self._run(lambda connection: connection.fs.info(path))

    def cat_file(self, path: str, *, start: int, end: int) -> Any:
        """Read a range of a file."""
        data_s = (end - start) / _SLOWEST_BYTES_PER_S
        return self._run(lambda connection: connection.fs.cat_file(path, start=start, end=end), data_s)

    def pipe_file(self, path: str, data: bytes, **options: str) -> None:
        """Write a file so that, after an interruption, either the old or the new contents can still be read."""
        data_s = len(data) / _SLOWEST_BYTES_PER_S
        if options.get("mode") == "create" or self._url.startswith(_OBJECT_STORES):
            self._run(lambda connection: _write(connection.fs, path, data, **options), data_s)
        else:
            self._run(lambda connection: connection.staging.write(connection.fs, path, data), data_s)

    def makedirs(self, path: str, *, exist_ok: bool) -> None:
        """Create a folder and its parents."""
        self._run(lambda connection: connection.fs.makedirs(path, exist_ok=exist_ok))

    def rm_file(self, path: str) -> None:
        """Delete a file."""
        self._run(lambda connection: connection.fs.rm_file(path))

    def rmdir(self, path: str) -> None:
        """Delete an empty folder."""
        self._run(lambda connection: connection.fs.rmdir(path))


class _Connection:
    """One instance of a file system, and the thread that creates and uses it."""

    def __init__(self, url: str, options: Mapping[str, Any]) -> None:
        self.fs: Any = None
        self.root = ""
        self.staging = Staging()
        self._url = url
        self._options = _with_host_checks(url, _uncached(url, options))
        self._requests: queue.SimpleQueue[tuple[_Request, Future[Any]] | None] = queue.SimpleQueue()
        # A request that hangs must not keep the program from ending.
        self._thread = threading.Thread(target=self._serve, name="pytikv-backup-folder", daemon=True)
        self._thread.start()

    @property
    def is_open(self) -> bool:
        return self.fs is not None

    def run(self, request: _Request, timeout_s: float) -> Any:
        if not self.is_open:
            self._ask(lambda _: self._open(), TIMEOUT_S)
        return self._ask(request, timeout_s)

    def close(self) -> None:
        self._requests.put(None)
        # This also ends a request that hangs.
        _close_ssh(self.fs)
        self._thread.join(_CLOSING_S)

    def _open(self) -> None:
        self.fs, self.root = fsspec.core.url_to_fs(self._url, **self._options)

    def _ask(self, request: _Request, timeout_s: float) -> Any:
        answer: Future[Any] = Future()
        self._requests.put((request, answer))
        if not interruptible.wait_for_all([answer], timeout_s):
            raise TimeoutError(f"no answer within {timeout_s:.0f} s")
        return answer.result()

    def _serve(self) -> None:
        while (item := self._requests.get()) is not None:
            request, answer = item
            try:
                answer.set_result(request(self))
            except BaseException as error:
                answer.set_exception(error)
        # The file system may have connected only after `close`.
        _close_ssh(self.fs)
        self.fs = None


def _uncached(url: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return options that make fsspec create new instances, also in a chain such as `simplecache::sftp://`."""
    fresh = {**options, "skip_instance_cache": True}
    for link in url.split("::")[1:]:
        protocol, separator, _ = link.partition("://")
        if separator:
            fresh[protocol] = {**options.get(protocol, {}), "skip_instance_cache": True}
    return fresh


def _with_host_checks(url: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return options that make SFTP check its server, also in a chain."""
    for link in url.split("::"):
        if not link.startswith(_SFTP):
            continue
        # The import is here because only SFTP needs paramiko.
        from pytikv.backup.folder.known_hosts import with_host_check

        if link == url:
            return with_host_check(link, options)
        protocol = link.partition("://")[0]
        options = {**options, protocol: with_host_check(link, options.get(protocol, {}))}
    return options


def _is_sftp(fs: Any) -> bool:
    return "sftp" in getattr(fs, "protocol", ())


def _write(fs: Any, path: str, data: bytes, **options: str) -> None:
    """Write a file like `fs.pipe_file`. With SFTP, first remove other users' permissions from the empty file."""
    if not _is_sftp(fs):
        fs.pipe_file(path, data, **options)
        return
    if options.get("mode") == "create" and fs.exists(path):
        raise FileExistsError(path)
    with fs.open(path, "wb") as file:
        # Some servers have no modes.
        with contextlib.suppress(OSError, TypeError):
            file.chmod(file.stat().st_mode & _WITHOUT_OTHERS)
        file.write(data)


def _close_ssh(fs: Any) -> None:
    """Close the SSH client of an SFTP file system. fsspec has no method for that, and other file systems need none."""
    if _is_sftp(fs):
        with contextlib.suppress(OSError, EOFError, AttributeError):
            fs.client.close()


# --- staging ----------------------------------------------------------------------------------------------------------


class Staging:
    """Writes files through temporary names. The names differ for each connection, so a retry keeps earlier copies."""

    def __init__(self) -> None:
        self._number = secrets.randbits(32)
        self._can_rename = True

    def write(self, fs: Any, path: str, data: bytes) -> None:
        """Write `data` to a temporary file and rename it, or write `path` directly if the server cannot rename."""
        folder, name = posixpath.split(path)
        # Only JSON files are ever replaced. The other names contain hashes, which reveal an incomplete write.
        if not self._can_rename and not name.endswith(".json"):
            _write(fs, path, data)
            return
        temporary = posixpath.join(folder, f".{name}.{self._number}.part")
        _write(fs, temporary, data)
        if self._can_rename and self._rename(fs, temporary, path):
            return
        # If this write is interrupted, the reader of a log head falls back on the temporary file.
        _write(fs, path, data)
        # A backup need not have the right to delete.
        with contextlib.suppress(Exception):
            fs.rm_file(temporary)

    def _rename(self, fs: Any, temporary: str, path: str) -> bool:
        try:
            fs.mv(temporary, path)
        except Exception:
            # The error for an unsupported rename varies by library. This call raises if the connection or file is gone
            # instead.
            fs.info(temporary)
            self._can_rename = False
        return self._can_rename
