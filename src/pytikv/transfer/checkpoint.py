"""Store the progress of an import of raw pairs in a small file, so that the same command can resume it.

Up to pytikv 0.3.0, the loads of tables had such files too. They still read them; see `model.loading.load_ledger`.

The file contains the name of the input and the number of acknowledged rows. It is replaced atomically, at most a few
times a second, and always *after* the rows were acknowledged. A crash in between can make the next run write some rows
again, but never skip one. The file is removed when the load is complete.

The input may change between two runs, because that is how a bad row is corrected. The user is told of it, since rows
are skipped by their number.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path

from pytikv.errors import InvalidArgument
from pytikv.rt.clock import monotonic
from pytikv.transfer.dumper import replace_atomically

_INTERVAL_SECONDS = 0.5
_FORMAT = 1


class Checkpoint:
    """The progress file `path` for the input `source`. `note` is told if the input's `file` has changed."""

    def __init__(
        self, path: Path, source: str, *, file: str | None = None, note: Callable[[str], None] = lambda _: None
    ) -> None:
        self._stamp = _stamp_of(file)
        self._note = note
        self._path = path
        self._source = source
        self._written_at = 0.0
        self.exists = False
        """Whether `load` has found the file, or `save` has written it."""

    def load(self) -> int:
        """Return the number of rows that an earlier run acknowledged. Raises InvalidArgument for another file."""
        try:
            state = json.loads(self._path.read_bytes())
            source, rows = state["source"], int(state["acknowledged"])
        except FileNotFoundError:
            return 0
        except (ValueError, KeyError, TypeError):
            raise InvalidArgument(f"{self._path} is not a progress file of an import: choose another file") from None
        if state.get("format", _FORMAT) != _FORMAT:
            raise InvalidArgument(f"{self._path} has format {state['format']}: continue with the pytikv that wrote it")
        if source != self._source:
            raise InvalidArgument(
                f"{self._path} belongs to an import of {source}, not {self._source}: choose another file"
            )
        self.exists = True
        if rows and state.get("stamp", self._stamp) != self._stamp:
            self._note(changed_input_note(rows, self._path))
        return rows

    def save(self, acknowledged: int, *, now: bool = False) -> None:
        """Store the number of acknowledged rows. Without `now`, do so at most every half second."""
        if not now and monotonic() - self._written_at < _INTERVAL_SECONDS:
            return
        state = {"source": self._source, "acknowledged": acknowledged, "stamp": self._stamp, "format": _FORMAT}
        with replace_atomically(self._path) as out:
            out.write(json.dumps(state).encode())
        self._written_at, self.exists = monotonic(), True

    def remove(self) -> None:
        """Remove the file, because the load is complete."""
        self._path.unlink(missing_ok=True)


def changed_input_note(rows: int, path: Path) -> str:
    """Return the remark for a load that skips the first rows of an input that has changed."""
    return (
        f"the input has changed since the earlier run, but rows up to {rows:,} are skipped: "
        f"if they differ too, load it again without {path}"
    )


def _stamp_of(file: str | None) -> list[int] | None:
    if file is None or not os.path.isfile(file):
        return None
    found = os.stat(file)
    return [found.st_size, found.st_mtime_ns]
