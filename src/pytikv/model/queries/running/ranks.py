"""The ranks of rows, by which the rows of different paths are compared; see `planning.positions`. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from pytikv.model.queries.planning.positions import rank_of
from pytikv.model.queries.running.loading import Loaded
from pytikv.model.storage.table_schema import Part
from pytikv.model.storage.walk import Found


class RankedRow(NamedTuple):
    """A row with its rank, its encoded key, and the stored pair by which it was found."""

    rank: bytes
    key: bytes
    pair: Found
    row: object


def ranks_of(page: Loaded, order: Sequence[Part]) -> Sequence[bytes]:
    """Return the ranks of a page whose rows are in an order."""
    if page.ranks is not None:
        return page.ranks
    if not order or not page.rows:
        return page.encoded_keys()
    plan = page.plan
    assert plan is not None
    layout, fields = plan.layout, [part.field for part in order]
    marks = [layout.encoding.values_in(plan.index, stored[plan.head_size :], fields) for stored, _ in page.pairs]
    if len(marks[0]) < len(fields):
        # A unique entry has the row's key in its value.
        keys = [layout.encoding.values_in(None, key, fields) for key in page.encoded_keys()]
        marks = [mark | key for mark, key in zip(marks, keys, strict=True)]
    return [rank_of(layout, order, mark, key) for mark, key in zip(marks, page.encoded_keys(), strict=True)]


def ranked_rows(page: Loaded, order: Sequence[Part]) -> list[RankedRow]:
    """Return the rows of a page that is in an order."""
    return list(map(RankedRow, ranks_of(page, order), page.encoded_keys(), page.pairs, page.rows))


def page_of(rows: Sequence[RankedRow]) -> Loaded:
    """Return some rows as a page."""
    ranks, keys, pairs, values = zip(*rows, strict=True) if rows else ((), (), (), ())
    return Loaded(pairs, values, keys=keys, ranks=ranks)
