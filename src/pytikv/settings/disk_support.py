"""Whether this Python can open stores on disk, which need the package rocksdict."""

import importlib
import sys
from typing import Final

from pytikv.errors import ConfigError

_NEWEST_PYTHON: Final = (3, 14)
"""The last version for which the extra `server` installs rocksdict."""


def has_disk_support() -> bool:
    """Return whether rocksdict can be imported."""
    try:
        importlib.import_module("rocksdict")
    except ImportError:
        return False
    return True


def require_disk_support(what: str = "a store on disk", extra: str = "server") -> None:
    """Raise ConfigError if rocksdict is missing. The message names `what` needs it, and the `extra` to install."""
    if has_disk_support():
        return
    if sys.version_info[:2] <= _NEWEST_PYTHON:
        raise ConfigError(f'{what} needs rocksdict: run pip install "pytikv[{extra}]"')
    newest = ".".join(map(str, _NEWEST_PYTHON))
    raise ConfigError(
        f"{what} needs rocksdict, which has no release for this version of Python: use Python {newest}, "
        "a store in memory (embedded://:memory:), or TiKV"
    )
