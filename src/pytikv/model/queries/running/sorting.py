"""The steps that order rows: `Sort` sorts them in memory, and `Union` merges the rows of several steps.

Both compare *ranks*. A row's rank is the key that its entry would have in an index with the query's order. So the rows
come in the same order as with that index, and a cursor can hold the rank; see `planning.positions`.
"""

import bisect
import collections
import operator
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.model.errors import shown
from pytikv.model.queries.planning.positions import rank_of, rank_of_value
from pytikv.model.queries.running.index_scan import MAX_FETCHED, IndexScan
from pytikv.model.queries.running.loading import END, RowBatch
from pytikv.model.queries.running.number_order import refuse_mixed_numbers
from pytikv.model.queries.running.reads import CostMeter, PausedCall, Reads, paused_reads, send_together
from pytikv.model.queries.running.steps import Estimate, Fields, QueryStep, in_form, reader_of_fields
from pytikv.model.records.classes import Records
from pytikv.model.storage.table_schema import Part
from pytikv.model.storage.walk import Found

_rank: Final = operator.itemgetter(0)


_HELD_BYTES: Final = 16 << 20


class RankedRow(NamedTuple):
    """A row with its rank, its encoded key, and the stored pair by which it was found."""

    rank: bytes
    key: bytes
    pair: Found
    row: object


def ranks_of(page: RowBatch, order: Sequence[Part]) -> Sequence[bytes]:
    """Return the rank of each row of `page`, which must already be sorted by `order`."""
    if page.ranks is not None:
        return page.ranks
    if not order or not page.rows:
        return page.encoded_keys()
    plan = page.plan
    assert plan is not None
    layout, fields = plan.layout, [part.field for part in order]
    marks = [layout.encoding.values_in(plan.index, stored[plan.head_size :], fields) for stored, _ in page.pairs]
    if fixed := {field: forms[0] for field, forms in plan.fixed_among(order).items()}:
        marks = [fixed | mark for mark in marks]
    if min(map(len, marks)) < len(fields):
        # A unique entry has the row's key in its value, unless one of its fields is None. A page can have both kinds.
        keys = [layout.encoding.values_in(None, key, fields) for key in page.encoded_keys()]
        marks = [mark | key for mark, key in zip(marks, keys, strict=True)]
    return [rank_of(layout, order, mark, key) for mark, key in zip(marks, page.encoded_keys(), strict=True)]


def ranked_rows(page: RowBatch, order: Sequence[Part]) -> list[RankedRow]:
    """Pair each row of `page`, which must already be sorted by `order`, with its rank and key."""
    return list(map(RankedRow, ranks_of(page, order), page.encoded_keys(), page.pairs, page.rows))


def page_of(rows: Sequence[RankedRow]) -> RowBatch:
    """Convert ranked rows back into a page."""
    ranks, keys, pairs, values = zip(*rows, strict=True) if rows else ((), (), (), ())
    return RowBatch(pairs, values, keys=keys, ranks=ranks)


class Sorting(NamedTuple):
    """The order, projection, start and limits of an in-memory sort."""

    order: Sequence[Part]
    fields: Fields
    """The fields of the returned rows, or None for records."""
    after: bytes | None
    """The rank after which the result begins, from a cursor. None means the first row."""
    wanted: int | None
    """How many of the first rows are needed, or None for all."""
    max_rows: int | None = None
    """The most rows to keep. If more of them are wanted and found, the sort raises RowError."""
    reverse: bool = False
    """Whether the highest rank comes first."""

    def fields_needed(self, records: Records[Any]) -> Fields:
        """Return the fields that the sort needs from its input, or None for records."""
        sorted_by = [part.field for part in self.order]
        if self.fields is None or not records.fields.keys() >= set(sorted_by):
            return None
        return tuple(dict.fromkeys([*self.fields, *sorted_by]))


class Sort:
    """A step that reads all rows of `inner`, sorts them in memory, and returns them as one page.

    `part_to_hold` may replace the pairs and rows of a page by smaller ones, after their ranks are known.
    """

    def __init__(
        self,
        inner: QueryStep,
        records: Records[Any],
        sorting: Sorting,
        part_to_hold: Callable[[RowBatch], RowBatch] = lambda page: page,
    ) -> None:
        self._part_to_hold = part_to_hold
        self._inner = inner
        self._records = records
        self._sorting = sorting
        self._given = sorting.fields_needed(records)
        self._classes: collections.defaultdict[str, set[type]] = collections.defaultdict(set)
        """The classes of the values so far, for each field of the order that has no declared type."""
        self._kept: list[RankedRow] = []
        self.has_dropped_rows = False
        self.is_done = False

    def estimate(self) -> Estimate:
        return self._inner.estimate()._replace(rows_held=len(self._kept))

    async def next_page(self) -> RowBatch:
        """Return all sorted rows, then an empty page. Raises RowError for too many rows or an unsortable value."""
        if self.is_done:
            return END
        page = page_of(await self.sorted_rows())
        page.rows = in_form(self._records, page.rows, self._given, self._sorting.fields)
        return page

    async def sorted_rows(self) -> list[RankedRow]:
        """Read all input rows, and return them sorted and with their ranks, before any fields are removed."""
        while not self._inner.is_done and (page := await self._inner.next_page()).rows:
            self._add(page)
        rows, self._kept = self._best(), []
        self.is_done = True
        return rows

    def _add(self, page: RowBatch) -> None:
        order, _, after, wanted, most, reverse = self._sorting
        keys = page.encoded_keys()
        ranks = map(b"".join, zip(*[self._column(part, page.rows) for part in order], keys, strict=True))
        held = self._part_to_hold(page)
        rows = map(RankedRow, ranks, keys, held.pairs, held.rows)
        follows = operator.lt if reverse else operator.gt
        self._kept += [row for row in rows if after is None or follows(row.rank, after)]
        if most is not None and len(self._kept) > most and (wanted is None or wanted > most):
            raise self._records.error(
                f"has more than {most} rows to sort for this query: add a condition or a lower limit, declare an index "
                "with its order, or raise max_rows of allow_sort"
            )
        if wanted is not None and len(self._kept) > 2 * wanted:
            self._kept = self._best()

    def _best(self) -> list[RankedRow]:
        best = sorted(self._kept, key=_rank, reverse=self._sorting.reverse)[: self._sorting.wanted]
        self.has_dropped_rows |= len(best) < len(self._kept)
        return best

    def _column(self, part: Part, rows: Sequence[object]) -> list[bytes]:
        read = reader_of_fields(self._records, self._given)
        convert = self._records.key_converter(part.field)
        values = [convert(read(row, part.field)) for row in rows]
        if self._records.type_of(part.field).key_classes is None:
            self._classes[part.field].update(map(type, values))
            refuse_mixed_numbers(self._records, part.field, self._classes[part.field])
        return [self._encoded(part, value) for value in values]

    def _encoded(self, part: Part, value: object) -> bytes:
        try:
            return rank_of_value(part, value)
        except InvalidArgument as error:
            raise self._records.error(f"has the value {shown(value)}, which cannot be sorted", part.field) from error


def after_rank(order: Sequence[Part], rank: bytes, page: RowBatch) -> RowBatch:
    """Return the rows of `page`, which is sorted by `order`, whose rank is greater than `rank`."""
    return page.only([own > rank for own in ranks_of(page, order)])


def _rank_without_key(row: RankedRow) -> bytes:
    return row.rank.removesuffix(row.key)


class _Arm:
    """The state of one arm of a union: its step, its paused call, and the rows that wait to be merged."""

    def __init__(self, step: QueryStep) -> None:
        self.step = step
        self.run = PausedCall(step.next_page)
        self.waiting: list[RankedRow] = []
        self.has_ended = False

    def take(self) -> RowBatch:
        page = self.run.take()
        self.has_ended = not page.rows
        return page


class Union:
    """A step that combines the rows of `arms`, which have no row in common and send their requests together.

    If `order` is given, each arm must be sorted by it, and the arms are merged. With `breaks_ties`, equal rows must
    come in key order.
    """

    def __init__(
        self,
        reads: Reads,
        arms: Sequence[Callable[[Reads], QueryStep]],
        order: Sequence[Part] | None,
        *,
        breaks_ties: bool,
    ) -> None:
        self._sort_key: Callable[[RankedRow], bytes] = _rank if breaks_ties else _rank_without_key
        self._reads = reads
        self._order = order
        self._arms = [_Arm(make(paused_reads(reads, reads.meter))) for make in arms]

    @property
    def is_done(self) -> bool:
        return all(not arm.waiting and arm.run.is_idle and (arm.has_ended or arm.step.is_done) for arm in self._arms)

    def estimate(self) -> Estimate:
        left, at_least, held = zip(*[arm.step.estimate() for arm in self._arms], strict=True)
        return Estimate(None if None in left else sum(left), sum(at_least), sum(held))

    async def next_page(self) -> RowBatch:
        if self._order is None:
            return await self._next_of_any_arm()
        return await self._next_merged(self._order)

    async def _next_of_any_arm(self) -> RowBatch:
        while arms := [arm for arm in self._arms if not arm.has_ended]:
            for arm in arms:
                await arm.run.advance()
                if arm.run.has_result and (page := arm.take()).rows:
                    return page
            await send_together(self._reads, [arm.run for arm in arms if not arm.has_ended])
        return END

    async def _next_merged(self, order: Sequence[Part]) -> RowBatch:
        while empty := [arm for arm in self._arms if not arm.waiting and not arm.has_ended]:
            for arm in empty:
                await arm.run.advance()
                if arm.run.has_result:
                    arm.waiting = ranked_rows(arm.take(), order)
            await send_together(self._reads, [arm.run for arm in empty])

        # The next page of an arm may have any rank after its last one.
        open_ends = [self._sort_key(arm.waiting[-1]) for arm in self._arms if arm.waiting and not arm.step.is_done]
        rows: list[RankedRow] = []
        for arm in self._arms:
            count = (
                bisect.bisect_right(arm.waiting, min(open_ends), key=self._sort_key) if open_ends else len(arm.waiting)
            )
            rows += arm.waiting[:count]
            del arm.waiting[:count]
        return page_of(sorted(rows, key=self._sort_key))


# --- sorting for an iterator ------------------------------------------------------------------------------------------


class RereadingSort:
    """A sort with bounded memory, for a candidate of a plan race whose caller iterates over the result.

    Beyond `_HELD_BYTES`, it keeps only ranks and keys, and reads those rows again. So the timestamp must be fixed.
    """

    def __init__(self, path: IndexScan[Any], records: Records[Any], sorting: Sorting, meter: CostMeter) -> None:
        self._path = path
        self._records = records
        self._sorting = sorting
        self._meter = meter
        self._sort = Sort(path, records, sorting, self._part_to_hold)
        self._waiting: collections.deque[RankedRow] = collections.deque()
        self.is_done = False

    def estimate(self) -> Estimate:
        return self._sort.estimate()

    async def next_page(self) -> RowBatch:
        if not self._sort.is_done:
            self._waiting.extend(await self._sort.sorted_rows())
        page = END
        while self._waiting and not page.rows:
            count = min(MAX_FETCHED, len(self._waiting))
            page = await self._completed([self._waiting.popleft() for _ in range(count)])
        self.is_done = not self._waiting
        return page

    def _part_to_hold(self, page: RowBatch) -> RowBatch:
        if self._meter.cost_with(0) <= _HELD_BYTES:
            return page
        return RowBatch(self._path.without_rows(page.pairs), [None] * len(page.rows))

    async def _completed(self, rows: list[RankedRow]) -> RowBatch:
        """Return the sorted `rows` as a page. Rows of which only the key was kept are fetched again first."""
        if missing := [row.pair for row in rows if row.row is None]:
            again = await self._path.read_again(missing)
            found = dict(zip(again.encoded_keys(), again.rows, strict=True))
            rows = [row._replace(row=found.get(row.key, row.row)) for row in rows]
        # `unsafe_destroy_range` removes rows from earlier snapshots too.
        page = page_of([row for row in rows if row.row is not None])
        page.rows = in_form(self._records, page.rows, self._sorting.fields_needed(self._records), self._sorting.fields)
        return page
