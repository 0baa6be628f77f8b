"""Creates environments for the other Python clients. `python interop/peers.py CLIENT` prints an interpreter.

They are in .cache, with packages from the package index. They are separate from ours because `tikv-python` pins no
versions and registers kvproto's files in protobuf's default pool, and because `tikv-client` has wheels only for Python
3.11 on Linux, which cannot run pytikv. `tikv-python` gets the Python that runs this module.
"""

import argparse
import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

CACHE = Path(__file__).resolve().parent.parent / ".cache"
OLD = "3.11"
FOLDERS = {"tikv-python": CACHE / f"peers-{sys.implementation.cache_tag}", "tikv-client": CACHE / "peers"}
_PACKAGES = {"tikv-python": ("tikv-python==0.1.1", "setuptools<81"), "tikv-client": ("tikv-client==0.0.4",)}


class Unavailable(Exception):
    """An environment cannot be made on this machine. The message says why."""


def _can_make_environments(python: Path) -> bool:
    """Return whether this interpreter runs and can create a virtual environment with pip."""
    # A pyenv shim may refuse to run, and Debian's Python lacks ensurepip unless python3-venv is installed.
    try:
        return not subprocess.run([python, "-c", "import ensurepip"], capture_output=True, check=False).returncode
    except OSError:
        return False


def _old_python() -> Path:
    """Return the Python for `tikv-client`, from PATH or else from conda-forge. Raises Unavailable."""
    prefix = CACHE / f"python{OLD}"
    for folder in (*os.get_exec_path(), prefix / "bin"):
        if _can_make_environments(python := Path(folder, f"python{OLD}").absolute()):
            return python
    micromamba = shutil.which("micromamba")
    if micromamba is None:
        raise Unavailable(f"no python{OLD} with ensurepip here, and no micromamba to install it")
    _run(micromamba, "create", "--yes", "--quiet", "--prefix", prefix, "--channel", "conda-forge", f"python={OLD}")
    return prefix / "bin" / f"python{OLD}"


def _run(*command: str | Path) -> None:
    if code := subprocess.run(command, check=False, stdout=sys.stderr).returncode:
        raise Unavailable(f"{' '.join(map(str, command))} ended with code {code}")


def is_installed(client: str) -> bool:
    """Return whether the environment of a client is ready."""
    python, stamp = FOLDERS[client] / "bin" / "python", FOLDERS[client] / ".installed"
    return python.exists() and stamp.exists() and stamp.read_text() == "\n".join(_PACKAGES[client])


def interpreter(client: str) -> Path:
    """Return the interpreter for a client, and create its environment first if necessary. Raises Unavailable."""
    folder, packages = FOLDERS[client], _PACKAGES[client]
    python = folder / "bin" / "python"
    CACHE.mkdir(exist_ok=True)
    with (CACHE / "peers.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not is_installed(client):
            _run(_old_python() if client == "tikv-client" else sys.executable, "-m", "venv", "--clear", folder)
            _run(python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", *packages)
            (folder / ".installed").write_text("\n".join(packages))
    return python


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("client", choices=FOLDERS)
    try:
        print(interpreter(parser.parse_args().client))
    except Unavailable as reason:
        sys.exit(str(reason))
