"""The folder of a backup: a local directory, or any URL that fsspec knows.

Every failure becomes a BackupError whose text has no secret from the URL.
"""

import contextlib
import datetime
import errno
import os
import re
import urllib.parse
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

import fsspec  # type: ignore[import-untyped]  # it has no annotations
from fsspec.implementations.local import LocalFileSystem  # type: ignore[import-untyped]  # no annotations

from pytikv._support.atomic_files import replace_atomically, sync_directory
from pytikv._support.files import replace
from pytikv._support.interrupts import pass_interrupt
from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folder.connections import GuardedFileSystem, open_file_system
from pytikv.backup.folder.s3 import S3FileSystem
from pytikv.backup.format.parts import PART_NAME
from pytikv.backup.plan.requests import Location
from pytikv.errors import ConfigError, InvalidArgument, WrongType

TEMPORARY: Final = re.compile(r"\.(.+)\.[0-9]+\.part")
"""The name of a file while it is written. The group is its final name."""

_FILE_MODE: Final = 0o660
_FILE_URL: Final = "file://"
_NO_LINKS: Final = frozenset({errno.EPERM, errno.ENOTSUP, errno.ENOSYS, errno.EINVAL})
_LOST_SLASH = re.compile(r"[a-z][a-z0-9]+:/(?!/)")
_UNREADABLE = frozenset(getattr(errno, name, errno.EIO) for name in ("EIO", "EREMOTEIO", "EBADMSG", "EUCLEAN"))
"""The error numbers with which disks, checksumming file systems and object stores report lost data."""
_STORE_SCHEMES = ("tikv://", "embedded://", "k8s://")


class Unreadable(BackupDamaged):
    """A file gives I/O errors while others can be read. It may be lost, or only its server may be down.

    A restore or verify treats this as damage. A caller that can retry later converts it with `as_outage`.
    """

    def as_outage(self) -> BackupError:
        """Return this failure as a plain BackupError, which followers retry."""
        return BackupError(str(self).replace(" is damaged: it cannot", " cannot"))


def final_name(name: str) -> str:
    """Return the name that the temporary file `name` will be renamed to. Other names are returned unchanged."""
    temporary = TEMPORARY.fullmatch(name)
    return temporary[1] if temporary else name


def names_store(given: object) -> bool:
    """Return True if `given` is a database URL or client, rather than a backup folder."""
    if isinstance(given, str):
        return given.lower().startswith(_STORE_SCHEMES)
    return hasattr(given, "cluster_id")


class Entry(NamedTuple):
    """A file or a folder in a listing. `changed` is a Unix time, or None if the file system does not tell."""

    size: int
    is_folder: bool
    changed: float | None


class Folder:
    """Reads and writes whole files by their names. Threads may share a folder. `with` closes its connection."""

    def __init__(self, location: Location, options: Mapping[str, Any] | None = None) -> None:
        """Open a path or URL with fsspec `options`. Raises InvalidArgument, ConfigError or BackupError."""
        if not isinstance(location, (str, os.PathLike)):
            raise WrongType(f"the folder of a backup must be a path or a URL, not {type(location).__name__}")
        text = os.fspath(location)
        is_url = "://" in text
        self.name, self._secrets = without_secrets(text) if is_url else (text, [])
        if not text or names_store(text):
            raise InvalidArgument(f"the folder of a backup is a path or a URL like s3://BUCKET/NAME, not {self.name!r}")
        # `Path("s3://bucket")` is "s3:/bucket". A backup would succeed, in a local folder that nobody keeps.
        if lost := _LOST_SLASH.match(text):
            raise InvalidArgument(
                f"a URL needs two slashes, as in {lost[0]}/...; in Python, pass it as a str, not as a Path"
            )
        self._fs: Any
        if is_url:
            self._fs, self._root = self._connect(text, options)
            self._mistake = url_mistake(text, is_object_store=self._fs.async_impl)
        else:
            self._fs, self._root = LocalFileSystem(), Path(os.path.abspath(os.path.expanduser(text))).as_posix()
            self._mistake = path_mistake(text, fsspec.available_protocols())
        self._is_local = isinstance(self._fs, LocalFileSystem)
        self._given = (self._root if self._is_local else text, options)

    def __reduce__(self) -> tuple[Any, ...]:
        # A worker has a connection and a working directory of its own.
        return Folder, self._given, {"name": self.name, "_root": self._root}

    def __str__(self) -> str:
        return self.name

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        if isinstance(self._fs, GuardedFileSystem):
            self._fs.close()

    def _connect(self, url: str, options: Mapping[str, Any] | None) -> tuple[Any, str]:
        try:
            fs, root = open_file_system(decoded(url), options or {})
        except Exception as error:
            pass_interrupt()
            if isinstance(error, ImportError) and url.startswith("s3"):
                raise ConfigError('backups on S3 need s3fs: run pip install "pytikv[s3]"') from None
            raise BackupError(f"cannot open {self}: {self._reason(error)}") from None
        return fs, root.rstrip("/")

    def check_name(self) -> None:
        """Raise InvalidArgument if the folder's name looks like a typo. Existing backups skip this check."""
        if self._mistake is not None:
            raise InvalidArgument(self._mistake)

    def path(self, name: str) -> str:
        """Return the full path of the file `name`, without secrets, for use in messages."""
        if self.name.startswith(_FILE_URL):
            name = name.replace("%", "%25")
        return f"{self.name.rstrip('/')}/{name}"

    def split(self) -> tuple[str, str]:
        """Return the parent folder's path, without the protocol, and this folder's name."""
        parent, _, name = self._root.rpartition("/")
        return parent, name

    def sibling(self, name: str) -> Folder:
        """Return the folder `name` in this folder's parent. It shares this connection."""
        return self._at(self.path(f"../{name}"), f"{self.split()[0]}/{name}")

    def child(self, name: str) -> Folder:
        """Return the subfolder `name`. It shares this connection."""
        return self._at(self.path(name), f"{self._root}/{name}")

    def _at(self, name: str, root: str) -> Folder:
        # `copy.copy` would use `__reduce__` and open a new connection, but this folder must share the existing one.
        other = object.__new__(Folder)
        vars(other).update(vars(self), name=name, _root=root)
        return other

    def entries(self) -> dict[str, Entry]:
        """Return what the folder holds, by name. A folder that does not exist is empty."""
        return self._entries(lambda: self._fs.ls(self._root, detail=True))

    def entries_without_parts(self) -> dict[str, Entry]:
        """Like `entries`, but leave out the parts of a backup. Locally and on S3, this is much faster."""
        if self._is_local:
            found = self._entries(self._ls_local_without_parts)
        elif isinstance(self._fs, S3FileSystem):
            found = self._entries(lambda: self._fs.ls_without_parts(self._root))
        else:
            found = self.entries()
        return {name: entry for name, entry in found.items() if not PART_NAME.match(name)}

    def _ls_local_without_parts(self) -> list[Mapping[str, Any]]:
        listed = []
        for name in os.listdir(self._root):
            # A follower may delete a file meanwhile.
            with contextlib.suppress(FileNotFoundError):
                if not PART_NAME.match(name):
                    listed.append(self._fs.info(f"{self._root}/{name}"))
        return listed

    def _entries(self, list_folder: Callable[[], list[Any]]) -> dict[str, Entry]:
        with self._reporting("list", self.name):
            # fsspec shares file systems within a process, and their listings may be old.
            self._fs.invalidate_cache()
            try:
                listed = list_folder()
            except FileNotFoundError:
                return {}
            finally:
                # s3fs would keep the listing, and search all of it for each file that is read.
                self._fs.invalidate_cache()
            found = {info["name"].rstrip("/"): info for info in listed}
            # Object stores may list the folder itself, as an empty object.
            itself = found.pop(self._root, None)
            if itself is not None and itself["type"] == "file" and not itself["name"].endswith("/"):
                raise NotADirectoryError("it is a file, not a folder")
            return {path.rpartition("/")[2]: _entry(info) for path, info in found.items()}

    def files(self) -> dict[str, int]:
        """Return the size of each entry by its name."""
        return {name: entry.size for name, entry in self.entries().items()}

    def has(self, name: str) -> bool:
        """Return whether there is such a file."""
        with self._reporting("read", self.path(name)):
            try:
                self._fs.info(f"{self._root}/{name}")
            except FileNotFoundError:
                return False
        return True

    def read(self, name: str, limit: int) -> bytes:
        """Return the contents of a file. Raises BackupDamaged if it is missing, unreadable or over `limit` bytes."""
        with self._reporting("read", self.path(name)):
            try:
                return self._get(name, limit)
            except OSError as error:
                # If no other file can be read either, this is an outage and not damage.
                if error.errno not in _UNREADABLE or not self._can_read_others(name):
                    raise
            # Try once more, because a transient error is not damage either.
            try:
                return self._get(name, limit)
            except OSError as error:
                if error.errno not in _UNREADABLE or not self._can_read_others(name):
                    raise
                raise Unreadable(f"{self.path(name)} is damaged: it cannot be read: {self._reason(error)}") from None

    def _can_read_others(self, name: str) -> bool:
        """Return True if one of a few other files is readable. A listing may work with the data servers down."""
        entries = self.entries().items()
        others = sorted(other for other, entry in entries if other != name and entry.size and not entry.is_folder)
        middle = len(others) // 2
        for other in dict.fromkeys([*others[:1], *others[middle : middle + 1], *others[-1:]]):
            try:
                self._fs.cat_file(f"{self._root}/{other}", start=0, end=1)
            except OSError:
                pass_interrupt()
            else:
                return True
        return False

    def _get(self, name: str, limit: int) -> bytes:
        path = f"{self._root}/{name}"
        try:
            info = self._fs.info(path)
            if info["type"] != "file" or info.get("islink"):
                raise BackupDamaged(f"{self.path(name)} is not a regular file")
            if info["size"] > limit:
                raise BackupDamaged(f"{self.path(name)} is damaged: it has more than {limit:,} bytes")
            if not info["size"]:
                return b""
            data = bytes(self._fs.cat_file(path, start=0, end=info["size"]))
        except FileNotFoundError:
            raise BackupDamaged(f"{self.path(name)} is missing") from None
        # Some libraries take the end of a connection for the end of the file.
        if len(data) < info["size"]:
            raise OSError(errno.EIO, "the transfer has ended early")
        return data

    def create(self, mode: int = 0o700) -> None:
        """Create the folder if necessary. A new local folder gets `mode` under the umask."""
        with self._reporting("create", self.name):
            if self._is_local:
                _create_local(Path(self._root), mode)
            # Object stores, whose file systems are asynchronous, have no folders. They would create the bucket.
            elif not self._fs.async_impl:
                self._fs.makedirs(self._root, exist_ok=True)

    def write(self, name: str, data: bytes) -> None:
        """Write or replace a file. A local write is atomic, and is synced to disk before this returns."""
        with self._reporting("write", self.path(name)):
            self._put(name, data, exclusive=False)

    def write_new(self, name: str, data: bytes) -> bool:
        """Create a file unless it exists. Return True if it now holds `data`, which must be unique to this run."""
        try:
            with self._reporting("write", self.path(name)):
                self._put(name, data, exclusive=True)
        except BackupError:
            # Servers differ in the error for a file that exists, and a repeated request finds its own file.
            with contextlib.suppress(BackupError):
                if (size := self.files().get(name)) is not None:
                    return size == len(data) and self.read(name, size) == data
            raise
        return True

    def _put(self, name: str, data: bytes, *, exclusive: bool) -> None:
        path = f"{self._root}/{name}"
        if self._is_local:
            with replace_atomically(Path(path), _link if exclusive else replace, mode=_FILE_MODE) as out:
                out.write(data)
            return
        if exclusive:
            try:
                self._fs.pipe_file(path, data, mode="create")
                return
            except OSError as error:
                # Some servers with S3's API have no conditional writes.
                if error.errno != errno.ENOSYS or name in self.files():
                    raise
        self._fs.pipe_file(path, data)

    def remove(self, name: str) -> None:
        """Delete a file, if it exists."""
        with self._reporting("delete", self.path(name)), contextlib.suppress(FileNotFoundError):
            self._fs.rm_file(f"{self._root}/{name}")

    def remove_if_empty(self) -> None:
        """Delete the folder itself, unless it holds something."""
        if not self._fs.async_impl:
            with contextlib.suppress(OSError):
                self._fs.rmdir(self._root)

    @contextlib.contextmanager
    def _reporting(self, verb: str, what: str) -> Iterator[None]:
        try:
            yield
        except BackupError:
            raise
        except Exception as error:
            pass_interrupt()
            # File systems raise their libraries' errors, which may quote the URL. So the cause is not kept.
            raise BackupError(f"cannot {verb} {what}: {self._reason(error)}") from None

    def _reason(self, error: Exception) -> str:
        text = (error.strerror if isinstance(error, OSError) else None) or str(error) or type(error).__name__
        for secret in self._secrets:
            text = text.replace(secret, "***")
        return text


def _entry(info: Mapping[str, Any]) -> Entry:
    changed = info.get("mtime") or info.get("LastModified")
    if isinstance(changed, datetime.datetime):
        changed = changed.timestamp()
    is_folder = info["type"] == "directory" and not info.get("islink")
    return Entry(info.get("size") or 0, is_folder, changed if isinstance(changed, (int, float)) else None)


def _create_local(folder: Path, mode: int) -> None:
    """Create a folder and its missing parents. Folders that exist keep their mode."""
    for each in [*reversed(folder.parents), folder]:
        if not each.is_dir():
            each.mkdir(mode=mode, exist_ok=True)
            sync_directory(each.parent)


def _link(temporary: Path, path: Path) -> None:
    """Move the local file `temporary` to `path`. Raises FileExistsError instead of replacing a file."""
    try:
        os.link(temporary, path)
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        # Without hard links, as on FAT and some network shares, an empty file reserves the name for a moment.
        path.touch(_FILE_MODE, exist_ok=False)
        replace(temporary, path)


# --- locations --------------------------------------------------------------------------------------------------------
# The text that names a folder: which texts are mistakes, and how to show one without its secrets.

_USER: Final = re.compile(r"(?<=://)(.*)@", re.DOTALL)
_REMOTE_PATH: Final = re.compile(r"[^/]*@[^/]*:|[^/:]{2,}:[/~]")
_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9]+)(?::|//)")
_FILE_HOST: Final = re.compile(r"file://(?!localhost/)[^/.~]")
_IF_LOCAL: Final = "begin with ./ for a local folder of that name"


def path_mistake(path: str, protocols: Collection[str]) -> str | None:
    """Return an error message if `path` looks like a mistyped URL or remote path, else None.

    Otherwise the backup would succeed in a local folder where nobody looks for it.
    """
    if (scheme := _SCHEME.match(path)) and scheme[1].lower() in protocols:
        return f"a URL needs a colon and two slashes, as in {scheme[1].lower()}://...; {_IF_LOCAL}"
    if _REMOTE_PATH.match(path):
        return f"HOST:PATH does not reach another host: mount its folder, or use a URL; {_IF_LOCAL}"
    if os.path.expanduser(path).startswith("~"):
        return f"there is no home directory for {path.partition('/')[0]}; {_IF_LOCAL}"
    return None


def decoded(url: str) -> str:
    """Percent-decode a `file://` URL, because fsspec takes its path literally. Other URLs are returned unchanged."""
    if not url.startswith(_FILE_URL):
        return url
    path = re.sub(r"\Alocalhost/", "/", url.removeprefix(_FILE_URL))
    return _FILE_URL + os.fsdecode(urllib.parse.unquote_to_bytes(path))


def url_mistake(url: str, *, is_object_store: bool) -> str | None:
    """Return an error message if `url` has a query, host or path that would misplace the files, else None."""
    if "?" in url:
        return (
            "the URL of a folder cannot have a query, which would become part of the files' names: "
            "give credentials in the environment, or as storage_options in Python"
        )
    if _FILE_HOST.match(url):
        return "a file URL cannot reach another host: write file:///PATH with three slashes, or give a plain path"
    names = url.rpartition("://")[2].removesuffix("/").split("/")
    if is_object_store and {"", ".", ".."}.intersection(names):
        return f"{without_secrets(url)[0]} has an empty name, . or .. in its path: is a shell variable empty?"
    return None


def without_secrets(url: str) -> tuple[str, list[str]]:
    """Return `url` without credentials and query, and the secret strings to redact from messages, longest first."""
    user = _USER.search(url)
    shown = _USER.sub("***@", url).partition("?")[0]
    found = [value.partition("=")[2] for value in url.partition("?")[2].split("&")]
    if user is not None:
        found += [user[1], *re.split(r"[:/?@]", user[1])]
        if "?" in user[1]:
            # Either the password has a ?, or the query has an @.
            shown = url[: user.start()] + "***"
    secrets = {form for text in found for form in (text, urllib.parse.unquote(text), urllib.parse.quote(text))}
    return shown, sorted((secret for secret in secrets if len(secret) > 3), key=len, reverse=True)
