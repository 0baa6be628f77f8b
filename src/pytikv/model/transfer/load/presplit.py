"""Choose the keys at which a load splits the regions of a table before it writes. No I/O."""

import contextlib
import random
from collections.abc import Iterator
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.files.readers import BadRow
from pytikv.model.formats.sources.row_source import Numbered
from pytikv.model.table import Table

_SAMPLE: Final = 4096


def sample_of(rows: Iterator[Numbered | BadRow]) -> list[Any]:
    """Return a uniform random sample of the records in `rows`, by reservoir sampling."""
    rng = random.Random(0)
    sample: list[Any] = []
    for number, row in enumerate(row for row in rows if not isinstance(row, BadRow)):
        if len(sample) < _SAMPLE:
            sample.append(row[1])
        elif (at := rng.randrange(number + 1)) < _SAMPLE:
            sample[at] = row[1]
    return sample


def split_keys_of(table: Table[Any], sample: list[Any], parts: int) -> list[bytes]:
    """Return split keys that divide the sampled rows, and the entries of each index, into `parts` equal ranges."""
    by_head: dict[bytes, list[bytes]] = {low: [] for low, _ in table.rows.layout.everything()}
    heads = sorted(by_head, reverse=True)
    for record in sample:
        with contextlib.suppress(InvalidArgument):  # it will be reported when it is loaded
            for key in table.rows.new_row(record).puts:
                by_head[next(head for head in heads if key >= head)].append(key)
    borders = set(by_head)
    for keys in by_head.values():
        keys.sort()
        borders.update(keys[len(keys) * part // parts] for part in range(1, parts) if keys)
    return sorted(borders)
