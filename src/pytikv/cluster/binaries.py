"""Finding the real `pd-server` and `tikv-server` on this machine."""

import functools
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from pytikv.cluster.errors import ClusterError
from pytikv.cluster.home import require_posix
from pytikv.cluster.members import Programs

_Candidates = Iterator[tuple[str | Path, str | Path]]
"""Where `pd-server` and `tikv-server` may be, in the order of preference."""

_VERSION_S = 60.0

_HOW_TO = (
    "install them with `tiup install pd tikv` and name ~/.tiup, or copy /pd-server and /tikv-server out of the images "
    "pingcap/pd and pingcap/tikv and name their folder"
)


def find_binaries(folder: str | None = None) -> Programs:
    """Return the paths of the real servers: in `folder`, otherwise on PATH, otherwise the newest version that tiup has
    installed. `folder` may also be tiup's own, such as `~/.tiup`.

    Raises ClusterError, which says how to install them.
    """
    require_posix()
    candidates = _installed() if folder is None else _in_folder(Path(folder).expanduser())
    for pd, store in candidates:
        if os.access(pd, os.X_OK) and os.access(store, os.X_OK):
            return Programs((str(pd),), (str(store),), are_real=True)
    if folder is None:
        raise ClusterError(f"pd-server and tikv-server were not found on PATH or in ~/.tiup; {_HOW_TO}")
    raise ClusterError(f"{folder} does not contain both pd-server and tikv-server; {_HOW_TO}")


@functools.cache
def version_of(folder: str) -> str:
    """Return the version of the `tikv-server` that `find_binaries` finds, such as `8.5.7`, or "" if it names none.

    Raises ClusterError if the program cannot be run.
    """
    command = [*find_binaries(folder).store, "--version"]
    try:
        output = subprocess.run(command, capture_output=True, text=True, timeout=_VERSION_S, check=False).stdout
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ClusterError(f"could not run {command[0]}: {error}") from error
    found = re.search(r"Release Version:\s*v?(\S+)", output)
    return "" if found is None else found[1]


def _installed() -> _Candidates:
    yield shutil.which("pd-server") or "", shutil.which("tikv-server") or ""
    yield from _of_tiup(Path(os.environ.get("TIUP_HOME", "~/.tiup")).expanduser() / "components")


def _in_folder(folder: Path) -> _Candidates:
    for place in (folder, folder / "bin"):
        yield os.path.realpath(place / "pd-server"), os.path.realpath(place / "tikv-server")
    yield from _of_tiup(folder / "components")


def _of_tiup(components: Path) -> _Candidates:
    versions = [path.name for path in (components / "tikv").glob("v*")]
    for version in sorted(versions, key=_age, reverse=True):
        yield components / "pd" / version / "pd-server", components / "tikv" / version / "tikv-server"


def _age(version: str) -> tuple[list[int], bool, str]:
    """Order versions: v8.10.0 comes after v8.9.1, and a release after its betas."""
    numbers, _, beta = version.removeprefix("v").partition("-")
    return [int(part) for part in re.findall(r"\d+", numbers)], not beta, beta
