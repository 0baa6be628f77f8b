"""The file in an export's working directory that lets an interrupted export continue."""

from __future__ import annotations

import dataclasses
import json
from pathlib import Path

from pytikv.errors import InvalidArgument
from pytikv.model.regions import TablePart
from pytikv.transfer.dumper import replace_atomically


@dataclasses.dataclass(slots=True)
class Manifest:
    """What an export consists of, and how far it is."""

    store: str
    """The cluster and keyspace. In another store, the timestamp of the parts would show other rows or none."""
    format: str
    parts: list[TablePart]
    rows: dict[int, int] = dataclasses.field(default_factory=dict)
    """The number of rows of each finished part."""
    formulas: int = 0
    is_continued: bool = False
    """Whether an earlier run has begun the export."""

    def write(self, path: Path) -> None:
        """Replace the file atomically."""
        first = self.parts[0]
        state = {
            "store": self.store,
            "table": first.table,
            "fingerprint": first.fingerprint,
            "format": self.format,
            "ts": first.ts,
            "parts": [[part.head.hex(), part.start.hex(), part.end.hex()] for part in self.parts],
            "rows": self.rows,
            "formulas": self.formulas,
        }
        with replace_atomically(path) as out:
            out.write(json.dumps(state).encode())


def read_manifest(path: Path, store: str) -> Manifest:
    """Read a manifest. One of an earlier version names no store, and counts as one of `store`."""
    try:
        held = json.loads(path.read_bytes())
        rows = {int(number): int(count) for number, count in held["rows"].items()}
        common = (held["table"], held["fingerprint"], held["ts"])
        parts = [TablePart(*common, *map(bytes.fromhex, borders)) for borders in held["parts"]]
        return Manifest(
            held.get("store", store), held["format"], parts, rows, held.get("formulas", 0), is_continued=True
        )
    except (ValueError, KeyError, TypeError) as error:
        raise InvalidArgument(f"{path} is not a valid export manifest: {error}") from None
