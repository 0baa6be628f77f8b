"""The directories of local clusters. Each has a file that describes the cluster.

    DIRECTORY/NAME/cluster.json         the servers with their addresses and process ids
    DIRECTORY/NAME/lock                 locked while its launcher runs
    DIRECTORY/NAME/MEMBER/              config.toml, log.txt and data/ of a server

A cluster's name is the name of its folder, so a copied or renamed folder is a cluster of its own.

`DIRECTORY` is ``pytikv/clusters`` in `$XDG_DATA_HOME`, by default in ``~/.local/share``. Clusters without a name are
called ``cluster-N`` and are deleted when they stop. The files of crashed clusters are deleted when the next cluster
starts.
"""

import contextlib
import dataclasses
import itertools
import json
import os
import re
import shutil
import time
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from pytikv._support.atomic_files import replace_atomically
from pytikv._version import __version__
from pytikv.cluster.certificates import certificate_files
from pytikv.cluster.errors import ClusterError
from pytikv.cluster.members import Member
from pytikv.codec.address import split_address
from pytikv.rt.guard import close_own, own

_FORMAT: Final = 1
_TRIES: Final = 5
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")


@dataclasses.dataclass(slots=True)
class ClusterFile:
    """The contents of `cluster.json`."""

    name: str
    is_temporary: bool
    api_version: str = "1"
    certificates: str = ""
    """The folder of the certificates, or empty without TLS."""
    is_real: bool = False
    """Whether the servers are real TiKV binaries."""
    binaries: str = ""
    """The folder of the real servers, or empty to search for them."""
    pd_config: str = ""
    """The user's options for PD at the last start, as TOML."""
    store_config: str = ""
    launcher: int = 0
    """The process id of the launcher."""
    control: str = ""
    """The socket for commands to the launcher, or empty if the launcher accepts no commands."""
    members: list[Member] = dataclasses.field(default_factory=list)
    faults: list[str] = dataclasses.field(default_factory=list)
    """The simulated faults of the running cluster, as sentences."""

    @property
    def pds(self) -> list[Member]:
        """The PDs."""
        return [member for member in self.members if member.is_pd]

    @property
    def pd_addresses(self) -> list[str]:
        """The addresses of the PDs. Running PDs come first, because a request to a paused PD waits for its timeout."""
        return [pd.direct for pd in sorted(self.pds, key=lambda pd: pd.state != "running")]

    @property
    def stores(self) -> list[Member]:
        """The stores."""
        return [member for member in self.members if not member.is_pd]

    @property
    def url(self) -> str:
        """The URL for clients."""
        files = certificate_files(self.certificates)
        options = "?" + urlencode(files, safe="/") if files else ""
        return f"tikv://{','.join(pd.address for pd in self.pds)}{options}"

    def ports(self) -> set[int]:
        """Return the ports of all members."""
        inner = {split_address(member.inner)[1] for member in self.members if member.inner}
        return inner | {port for member in self.members for port in member.ports}


def require_posix() -> None:
    """Raise ClusterError on Windows, which cannot pause processes and has no `fcntl`."""
    if os.name != "posix":
        raise ClusterError("local clusters need Linux or macOS; on Windows use WSL")


def _root() -> Path:
    require_posix()
    base = os.environ.get("XDG_DATA_HOME") or "~/.local/share"
    return Path(base).expanduser() / "pytikv" / "clusters"


class Home:
    """The directory of one cluster. Use `claim` to run the cluster."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._unlock: Callable[[], object] = lambda: None

    @classmethod
    def claim(cls, name: str | None) -> Home:
        """Create and lock the directory of a cluster.

        With None, the cluster is new and has no name. Raises ClusterError.
        """
        root = _root()
        root.mkdir(parents=True, exist_ok=True, mode=0o700)
        if name is not None:
            if not _NAME.fullmatch(name):
                raise ClusterError(f"{name!r} is not a valid name for a cluster: use letters, digits, - and _")
            home = cls(root / name)
            home._sweep()
            if not home._take():
                raise ClusterError(f"cluster {name} is already running; see `pytikv cluster ps`")
            return home
        for path in root.glob("cluster-*"):
            cls(path)._sweep()
        for number in itertools.count(1):
            home = cls(root / f"cluster-{number}")
            if home._take():
                with contextlib.suppress(ClusterError):
                    if home.read() is None:
                        home.clear()
                        return home
                # A user chose this name for a cluster, or the cluster's description is unreadable.
                home.release()
        raise AssertionError

    def _sweep(self) -> None:
        """Delete the directory if a cluster without a name crashed and left it."""
        if self.is_running or not self._take():
            return
        # Deleting fails if the servers are just ending. The next start then deletes the rest.
        with contextlib.suppress(ClusterError, OSError):
            known = self.read()
            if known is not None and known.is_temporary:
                self.delete()
        self.release()

    def _take(self) -> bool:
        """Lock the directory, creating it if necessary. Return False if another launcher holds the lock."""
        import fcntl

        for _ in range(_TRIES):
            self.path.mkdir(exist_ok=True, mode=0o700)
            lock = own(os.open(self.path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
            with contextlib.suppress(BlockingIOError, FileNotFoundError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # A different inode means that the lock file has just been deleted.
                if os.fstat(lock).st_ino == (self.path / "lock").stat().st_ino:
                    self._unlock = weakref.finalize(self, close_own, lock)
                    return True
            close_own(lock)
            # Another process may hold the lock briefly to check whether the cluster runs.
            time.sleep(0.01)
        return False

    @property
    def is_running(self) -> bool:
        """Whether a launcher runs the cluster."""
        import fcntl

        try:
            with (self.path / "lock").open("rb") as probe:
                fcntl.flock(probe, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except FileNotFoundError:
            return False
        except BlockingIOError:
            return True
        return False

    def release(self) -> None:
        """Unlock the directory. Idempotent."""
        self._unlock()

    def read(self) -> ClusterFile | None:
        """Return the cluster's description, or None for a new cluster. Raises ClusterError if it cannot be read."""
        path = self.path / "cluster.json"
        try:
            record: dict[str, Any] = json.loads(path.read_text("utf-8"))
            if record.pop("format") == _FORMAT:
                members = [Member(**member) for member in record.pop("members")]
                return self._as_own(ClusterFile(**record, members=members))
        except FileNotFoundError:
            return None
        except ValueError, TypeError, KeyError, AttributeError:
            # The contents were not written by `write`.
            pass
        raise ClusterError(f"cannot read {path}: it is damaged, or was written by a pytikv newer than {__version__}")

    def _as_own(self, description: ClusterFile) -> ClusterFile:
        """Adapt a description that may have been written in another folder. A copy is never deleted by itself."""
        if description.name != self.path.name:
            description.name, description.is_temporary = self.path.name, False
        if description.certificates:
            description.certificates = str(self.path / "tls")
        return description

    def write(self, description: ClusterFile) -> None:
        """Replace the cluster's description in one step. Raises ClusterError."""
        record: dict[str, Any] = {"format": _FORMAT, **dataclasses.asdict(description)}
        path = self.path / "cluster.json"
        try:
            with replace_atomically(path) as file:
                file.write(json.dumps(record, indent=2).encode() + b"\n")
        except OSError as error:
            raise ClusterError(f"cannot write {path}: {error.strerror}") from error

    def member(self, name: str) -> Path:
        """Return the directory of a server. Creates it if necessary."""
        path = self.path / name
        path.mkdir(exist_ok=True, mode=0o700)
        return path

    def clear(self) -> None:
        """Delete everything except the lock."""
        for entry in self.path.iterdir():
            if entry.is_dir():
                shutil.rmtree(entry)
            elif entry.name != "lock":
                entry.unlink()

    def delete(self) -> None:
        """Delete the directory and unlock it."""
        try:
            self.clear()
            (self.path / "lock").unlink(missing_ok=True)
            self.path.rmdir()
        finally:
            self.release()


@contextlib.contextmanager
def choosing_ports() -> Iterator[None]:
    """Let only one launcher at a time choose ports, so that the next one finds them in the descriptions."""
    import fcntl

    with (_root().parent / "ports.lock").open("ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def clusters() -> list[tuple[Home, ClusterFile]]:
    """Return all running clusters, and stopped clusters that have a name.

    Omits those with an unreadable description.
    """
    found = []
    for path in sorted(_root().glob("*/cluster.json")):
        home, description = Home(path.parent), None
        with contextlib.suppress(ClusterError):
            description = home.read()
        if description is not None and (home.is_running or not description.is_temporary):
            found.append((home, description))
    return found


def running_cluster(name: str | None) -> tuple[Home, ClusterFile]:
    """Return the running cluster `name`. None selects the only running cluster. Raises ClusterError."""
    running = {description.name: (home, description) for home, description in clusters() if home.is_running}
    if name is None and len(running) == 1:
        return next(iter(running.values()))
    if name in running:
        return running[name]
    names = ", ".join(running)
    if name is not None:
        raise ClusterError(f"cluster {name} is not running" + (f"; running clusters: {names}" if names else ""))
    if names:
        raise ClusterError(f"several clusters are running ({names}): name one (NAME or --cluster NAME, see --help)")
    raise ClusterError("no cluster is running; start one with `pytikv cluster up`")
