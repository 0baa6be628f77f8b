"""What IPython's autoreload and Dask's `upload_file` have loaded, according to their own records.

Nothing here imports either library. Some of the records are private, so a version that lacks them reports nothing.
"""

import contextlib
import os
import sys
from collections.abc import Callable
from typing import Any, NamedTuple


class Upload(NamedTuple):
    """A file that Dask has written for a worker of this process."""

    path: str
    content: bytes
    is_loaded: bool
    """True if Dask has also imported or reloaded it."""


def dask_uploads() -> list[Upload]:
    """Return the uploads of the Dask workers in this process, from the first to the latest."""
    with contextlib.suppress(KeyError, AttributeError):
        kind = sys.modules["distributed.diagnostics.plugin"].UploadFile
        return [
            Upload(os.path.join(worker.local_directory, plugin.filename), plugin.data, plugin.load)
            for worker in list(sys.modules["distributed"].Worker._instances)
            for plugin in list(worker.plugins.values())
            if isinstance(plugin, kind)
        ]
    return []


def autoreload_sources() -> dict[str, str]:
    """Return the text that autoreload has last read for each module. It patches a module with the differences."""
    with contextlib.suppress(KeyError, AttributeError):
        reloader = _shell().magics_manager.registry["AutoreloadMagics"]._reloader
        return {name: text for name, text in list(reloader.deduper_reloader.source_by_modname.items()) if text}
    return {}


def call_after_each_cell(function: Callable[[], None]) -> None:
    """If this process is an IPython session, let it call a function whenever a cell has ended."""
    with contextlib.suppress(KeyError, AttributeError):
        _shell().events.register("post_run_cell", lambda _: function())


def _shell() -> Any:
    return sys.modules["IPython"].get_ipython()
