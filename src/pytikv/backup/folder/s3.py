"""Wraps s3fs so that server errors are not mistaken for missing or damaged files.

s3fs reports every 404 as a missing file, and every unknown error as an I/O error, which a `Folder` treats as damage.
But a missing bucket gives a 404 too, and proxies answer 404, 429 or 502 while the data is intact.
"""

import errno
import importlib
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import fsspec  # type: ignore[import-untyped]  # it has no annotations

from pytikv.backup.format.parts import PART_NAME

_CONFLICT_WAITS_S: Final = (0.1, 0.4, 1.5, 4.0)
_SHORT_PAGE: Final = 50
_FULL_PAGE: Final = 1000
_REFUSED: Final = (400, 401, 403)
"""An expired token gives 400."""


class _Response(NamedTuple):
    status: int
    code: str


def _response_of(error: OSError) -> _Response | None:
    """Return the server's response that has caused an error of s3fs, if there is one."""
    response = getattr(error.__cause__, "response", None)
    if not isinstance(response, dict):
        return None
    status = response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
    return _Response(status, response.get("Error", {}).get("Code", ""))


def _is_misjudged(error: OSError, response: _Response) -> bool:
    """Return True if `error` says that a file is missing or lost, although the server has not said so."""
    if isinstance(error, FileNotFoundError):
        return response.code != "NoSuchKey"
    return error.errno == errno.EIO and response.status != 500


class S3FileSystem:
    """The methods of fsspec that a folder needs. Threads may share it."""

    async_impl = True

    def __init__(self, url: str, options: Mapping[str, Any]) -> None:
        self._url = url
        self._options = options
        self._fs, self.root = self._open()
        # botocore comes with s3fs, and fsspec has explained by now if that is missing.
        self._no_credentials: type[Exception] = importlib.import_module("botocore.exceptions").NoCredentialsError

    def _open(self) -> tuple[Any, str]:
        # An instance keeps the credentials that it has read first, so none is taken from the cache of fsspec.
        fs, root = fsspec.core.url_to_fs(self._url, **{**self._options, "skip_instance_cache": True})
        return fs, root

    def _run(self, request: Callable[[Any], Any]) -> Any:
        """Send a request. Repeat it after a conflict, and once with newly read credentials after a refusal."""
        waits_s = list(_CONFLICT_WAITS_S)
        may_reopen = True
        while True:
            fs = self._fs
            try:
                return request(fs)
            except OSError as error:
                response = _response_of(error)
                if response is None:
                    raise
                if response.status == 409 and waits_s:
                    time.sleep(waits_s.pop(0))
                elif response.status in _REFUSED and may_reopen:
                    may_reopen = False
                    self._reopen(fs)
                elif _is_misjudged(error, response):
                    reason = error.strerror or str(error)
                    raise OSError(errno.EAGAIN, f"{reason} (HTTP {response.status})") from None
                else:
                    raise
            except self._no_credentials:
                # The credentials may have been read while their file was being rewritten.
                if not may_reopen:
                    raise
                may_reopen = False
                self._reopen(fs)

    def _reopen(self, refused: Any) -> None:
        # Another thread may have been refused first.
        if refused is self._fs:
            self._fs, _ = self._open()

    def invalidate_cache(self) -> None:
        """Forget earlier listings."""
        self._fs.invalidate_cache()

    def ls(self, path: str, *, detail: bool) -> Any:
        """List a folder."""
        return self._run(lambda fs: fs.ls(path, detail=detail))

    def ls_without_parts(self, path: str) -> list[dict[str, Any]]:
        """List a folder without modification times, skipping most part files, so that their number does not matter."""
        bucket, key, _ = self._fs.split_path(path)
        prefix = f"{key}/" if key else ""
        found: list[dict[str, Any]] = []
        after = ""
        position: dict[str, Any] = {"MaxKeys": _SHORT_PAGE}
        while True:
            page = self._list_page(Bucket=bucket, Prefix=prefix, Delimiter="/", **position)
            files = page.get("Contents", [])
            folders = page.get("CommonPrefixes", [])
            found += [{"name": f"{bucket}/{one['Key']}", "type": "file", "size": one["Size"]} for one in files]
            found += [{"name": f"{bucket}/{one['Prefix']}", "type": "directory"} for one in folders]
            if not page.get("IsTruncated"):
                return found
            name = files[-1]["Key"].removeprefix(prefix) if files else ""
            # Keys come in order, and the parts of one kind all begin like "txn-0".
            after_parts = f"{prefix}{name[:5]}~"
            if PART_NAME.match(name) and after_parts > after:
                after = after_parts
                position = {"MaxKeys": _SHORT_PAGE, "StartAfter": after}
            else:
                position = {"MaxKeys": _FULL_PAGE, "ContinuationToken": page["NextContinuationToken"]}

    def _list_page(self, **arguments: Any) -> Any:
        return self._run(lambda fs: fs.call_s3("list_objects_v2", fs.req_kw, **arguments))

    def info(self, path: str) -> Any:
        """Describe a file."""
        return self._run(lambda fs: fs.info(path))

    def cat_file(self, path: str, *, start: int, end: int) -> Any:
        """Read a range of a file."""
        return self._run(lambda fs: fs.cat_file(path, start=start, end=end))

    def pipe_file(self, path: str, data: bytes, **options: str) -> None:
        """Write a file."""
        self._run(lambda fs: fs.pipe_file(path, data, **options))

    def rm_file(self, path: str) -> None:
        """Delete a file."""
        self._run(lambda fs: fs.rm_file(path))
