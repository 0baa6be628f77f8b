"""Creates a separate environment for the other Python clients. `python interop/peers.py` prints its interpreter.

The environment is in .cache/peers, with packages from the package index. It is separate because `tikv-python` pins no
versions and registers kvproto's files in protobuf's default pool, and because `tikv-client` has wheels only for Python
3.11 on Linux.
"""

from __future__ import annotations

import fcntl
import subprocess
import sys
import venv
from pathlib import Path

PEERS = Path(__file__).resolve().parent.parent / ".cache" / "peers"
PACKAGES = ["tikv-python==0.1.1", "tikv-client==0.0.4", "setuptools<81"]


def interpreter() -> Path:
    """Return the interpreter, and create its environment first if necessary. Raises CalledProcessError."""
    python, stamp, wanted = PEERS / "bin" / "python", PEERS / ".installed", "\n".join(PACKAGES)
    PEERS.parent.mkdir(exist_ok=True)
    with (PEERS.parent / "peers.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != wanted:
            venv.create(PEERS, with_pip=True, clear=True)
            install = [str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
            subprocess.run([*install, *PACKAGES], check=True, stdout=sys.stderr)
            stamp.write_text(wanted)
    return python


if __name__ == "__main__":
    print(interpreter())
