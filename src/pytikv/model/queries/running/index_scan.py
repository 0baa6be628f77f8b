"""The step that runs one plan. Each of its pages is made in three stages:

1. `ranges` reads the next stored pairs: rows, or entries of an index.
2. `loading` turns them into rows, and reads only what the plan asks for.
3. A filter drops the rows that the ranges could not exclude.

If each pair is known to be a row of the result, an offset and a count need only the first stage.
"""

import dataclasses
import functools
import operator
import traceback
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple, cast

from pytikv.client.pages import Paging
from pytikv.client.txn.for_tables.access import Reader, has_writes, is_serializable, reads_newest
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TikvError
from pytikv.model.errors import RowError, shown
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation, Read, RowValues
from pytikv.model.queries.language.field_comparisons import FieldComparison
from pytikv.model.queries.language.leaves import Leaf, OneOf, TypedLeaf
from pytikv.model.queries.language.nested import Nested
from pytikv.model.queries.language.query import Query, QueryWarning
from pytikv.model.queries.language.subqueries import subqueries_of
from pytikv.model.queries.planning.plans import FIRST_KEYS, QueryPlan
from pytikv.model.queries.planning.projection import RECORDS, may_drop_rows, needed_groups, projection_of
from pytikv.model.queries.running.loading import END, Loader, RowBatch, rereads_rows
from pytikv.model.queries.running.ranges import FIRST_PAGE, KeysAlong, StoredPages, open_pages
from pytikv.model.queries.running.reads import CostMeter, Reads
from pytikv.model.queries.running.semi_join import SemiJoin
from pytikv.model.queries.running.steps import (
    MAX_HELD,
    Estimate,
    Fields,
    RowErrors,
    fail_candidate,
    in_form,
    reader_of_fields,
)
from pytikv.model.queries.running.ties import TiesByKey
from pytikv.model.queries.running.usage import ReadUsage, followed
from pytikv.model.records.classes import Records
from pytikv.model.records.values import Subject, comparable
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.walk import Found
from pytikv.settings.strictness import warn_caller

MAX_FETCHED: Final = 512
"""The most rows that are fetched by key or decoded at once, since their size is not known in advance."""
_FIRST_KEYS: Final = 4096
"""The largest first page of small pairs: bare keys, or entries without covered fields."""
_RACE_GROWTH: Final = 128
_CACHED_BYTES: Final = 1 << 20
"""The most bytes of scanned rows that a transaction caches. A long scan would otherwise fill its cache."""


class Demand(NamedTuple):
    """How many rows the consumer of a step needs, which decides the page sizes. The defaults are those of a sort."""

    rows: int | None = None
    """The number of rows that the consumer needs, or None for all."""
    reads_all: bool = True
    """Whether the consumer is sure to take that many. An iterator may stop earlier."""
    counts: bool = False
    """Whether the consumer needs only the number of rows."""
    drops_rows: bool = False
    """Whether the consumer may filter out some rows, and then needs more."""

    @property
    def takes_all(self) -> bool:
        """Whether every row of the ranges will be needed."""
        return self.rows is None and self.reads_all


def paging_for(plan: QueryPlan, demand: Demand, *, keys_only: bool, meter: CostMeter | None) -> tuple[Paging, int]:
    """Return the page sizes for the scans of `plan`, and the number of pairs whose rows are fetched first.

    A caller that iterates may stop early, so its pages begin small and then double. A caller that takes every row gets
    large pages at once. With a limit, the first request asks for no more than the query needs. A candidate of a plan
    race, which has a `meter`, begins with a small page and doubles.
    """
    wanted = demand.rows
    are_small = keys_only or (plan.index is not None and not plan.index.covering)
    if not demand.reads_all:
        # Each range has a first page, and the rows of all these are fetched together.
        ranges = len(plan.ignored or plan.spans) or 1
        first = min(FIRST_PAGE * ranges, MAX_FETCHED)
    else:
        first = _FIRST_KEYS if are_small else MAX_FETCHED
    if wanted is not None:
        first = max(1, min(first, wanted))

    if meter is not None:
        # One more pair shows that a short path ends.
        page = FIRST_KEYS + 1
        if plan.index is None and not (meter.is_preferred and plan.path.served):
            # Rows are larger than entries, so their first page is shorter.
            page = min(first, FIRST_PAGE)
        return Paging(page, growth=_RACE_GROWTH, long_after=None), min(first, FIRST_KEYS)
    if wanted is None:
        return Paging(first), min(first, MAX_FETCHED)
    return Paging(first, growth=max(1, MAX_FETCHED // first), wanted=wanted), min(first, MAX_FETCHED)


class IndexScan[R]:
    """The step that reads one plan after the position `after`, and returns its rows in the form `query.fields`."""

    # The initial values are in the class, because every query makes such an object.
    rows_read = 0
    """The number of stored rows or index entries that were looked at."""
    last_pairs: Sequence[Found] = ()
    """The last non-empty page of stored pairs that the scan has read."""
    rows_found = 0
    projection = RECORDS
    usage: ReadUsage | None = None
    _keys_only = False
    _filter: Filter | ColumnFilter | None = None
    _loader: Loader[R] | None = None
    """Created for the first rows, so a count of keys needs none."""
    _stored: StoredPages | None = None
    _size = 0
    _in_work = 0
    _cached_rows = 0
    _cached_bytes = 0

    def __init__(
        self,
        reads: Reads,
        rows: Rows[R],
        plan: QueryPlan,
        query: Query,
        demand: Demand,
        after: bytes | None,
        errors: RowErrors,
    ) -> None:
        assert plan.pending is None, "the plan lacks the values of its subqueries"
        txn = self._txn = reads.txn
        self.plan = plan
        if query.fields is not None:
            self.projection = projection_of(rows, plan, query, trusts_entries=trusts_entries(txn))
            self._keys_only = demand.counts and self.projection.keys_only
        self._rows = rows
        self._query = query
        self._demand = demand
        self._after = after
        self._meter = reads.meter
        self._is_tried = reads.meter is not None
        """Whether another access path takes over if this one fails."""
        self._wanted = demand.rows
        self._ahead: list[Found] = []
        """In a plan race: the pairs that were read ahead of their rows, to learn where the ranges end."""

        if plan.filters:
            fields = self.projection.fields
            if _are_lists_of_values(plan.filters, rows.records):
                self._filter = ColumnFilter(cast("Sequence[OneOf]", plan.filters), rows.records, fields)
            else:
                self._filter = Filter(reads, rows.records, plan, query, fields, errors)
        if reads.own is not None and reads.own.reads is not None:
            self.usage = ReadUsage(plan)
            reads = followed(reads, self.usage, rows, self.projection)
        self._reads = reads

    @property
    def is_done(self) -> bool:
        is_done = self._stored is not None and not self._ahead and self._stored.is_done
        if is_done and self.usage is not None:
            self.usage.took(())
        return is_done

    @property
    def is_used(self) -> bool:
        """Whether the result depends on what this scan has read. That is False for the losers of a plan race."""
        return self._meter is None or not self._meter.is_void()

    async def is_short(self) -> bool:
        """Fetch the first page as a plan race would, and return True if it holds all pairs. The page is kept."""
        meter, self._is_tried = CostMeter(None), True
        meter.is_preferred = is_serializable(self._txn)
        self._stored = self._open(self._after, self._demand, meter, keys_only=self._keys_only)
        return await self._stored.is_short()

    async def next_page(self) -> RowBatch:
        # The filters may drop a whole page, but an empty result means the end.
        while pairs := list(await self.next_stored(MAX_FETCHED)):
            if self.plan.index is None and not self._keys_only and self._reads.own is not None:
                self._keep(pairs)
            self._in_work = len(pairs)
            page = await self.decoded(pairs)
            self._in_work = 0
            if page.rows:
                self.returned(len(page.rows))
                return page
        return END

    def _keep(self, pairs: Sequence[Found]) -> None:
        """Cache the first rows of a scan in the transaction, so that a later write of these rows needs no request."""
        kept: list[Found] = []
        for pair in pairs:
            self._cached_bytes += len(pair[0]) + len(pair[1])
            if self._cached_bytes > _CACHED_BYTES and self._cached_rows + len(kept) >= FIRST_PAGE:
                break
            kept.append(pair)
        self._cached_rows += len(kept)
        self._reads.parallel.keep(kept)

    def returned(self, count: int) -> None:
        """Record that `count` more rows were returned, so that later requests ask for fewer."""
        self.rows_found += count
        if self._wanted is not None:
            self._wanted -= count

    def estimate(self) -> Estimate:
        if self._stored is None or self.plan.probes_subqueries:
            return Estimate()
        left = self._in_work + len(self._ahead) if self._fetches_rows() else 0
        return Estimate(left if self._stored.is_done else None, left if self._demand.takes_all else 0)

    async def decoded(self, pairs: Sequence[Found]) -> RowBatch:
        """Decode the stored `pairs` that this scan has read, and return the rows that pass the plan's filters."""
        if self._loader is None:
            self._loader = Loader(self._txn, self._rows, self.plan, self.projection, self._reads)
        try:
            page = await self._loader.load(pairs)
        except Exception as error:
            # A validator may raise anything, also for a row that another candidate never reads.
            if not self._is_tried or isinstance(error, TikvError):
                raise
            fail_candidate(error)
        page.plan, page.usage = self.plan, self.usage
        if self._filter is not None:
            page = await self._filter.matching(page)
        if self._query.fields is not None:
            page.rows = in_form(self._rows.records, page.rows, self.projection.fields, self._query.fields)
        return page

    def without_rows(self, pairs: Sequence[Found]) -> Sequence[Found]:
        """Return `pairs` with the values of rows removed. What remains is enough to fetch the rows again."""
        return [(key, b"") for key, _ in pairs] if self.plan.index is None else pairs

    async def read_again(self, pairs: Sequence[Found]) -> RowBatch:
        """Fetch the rows of `pairs` again, which `next_page` has returned before. The timestamp must be fixed."""
        assert self._loader is not None
        if self.plan.index is None:
            values = await self._reads.read([key for key, _ in pairs])
            pairs = [(key, values[key]) for key, _ in pairs if key in values]
        page = await self._loader.load(pairs)
        page.plan = self.plan
        page.rows = in_form(self._rows.records, page.rows, self.projection.fields, self._query.fields)
        return page

    # --- stored pairs -------------------------------------------------------------------------------------------------

    async def next_stored(self, most: int | None = None) -> Sequence[Found]:
        """Return up to `most` stored rows or entries, or a whole page if `most` is None. An empty result is the end."""
        if self._stored is None:
            self._stored = self._open(self._after, self._demand, self._meter, keys_only=self._keys_only)
        most = self._pairs_wanted() or most
        if self._meter is not None:
            pairs = await self._next_in_race(self._stored, most)
        else:
            pairs = await self._stored.next_page(most)
            self._count(pairs)
        self._size = min(MAX_FETCHED, 2 * self._size)
        self.last_pairs = pairs or self.last_pairs

        # Without a fixed timestamp, the page may come from an index that was dropped meanwhile.
        if self.plan.index is not None and reads_newest(self._txn):
            await self._rows.catalog.require(self._txn, self.plan.index.name)
        if self.usage is not None:
            self.usage.took(pairs)
        return pairs

    async def _next_in_race(self, stored: StoredPages, most: int | None) -> Sequence[Found]:
        """Return the next pairs in a plan race. Entries are read ahead, because their number shows the cheaper path."""
        ahead = 1
        if self._demand.takes_all and self.plan.probes_subqueries:
            # Each row may take a request, and a whole batch shows that cost before the first one is sent.
            ahead = most = MAX_FETCHED
        elif self._demand.takes_all and self._fetches_rows():
            ahead = MAX_HELD
        if not self._ahead:
            while len(self._ahead) < ahead and not stored.is_done:
                pairs = await stored.next_page(self.rows_read + FIRST_KEYS + 1)
                self._ahead += pairs
                self._count(pairs)
        taken = self._ahead[:most]
        del self._ahead[:most]
        return taken

    def _count(self, pairs: Sequence[Found]) -> None:
        self.rows_read += len(pairs)
        if (by_table := self._reads.rows_read) is not None:
            table = self._rows.schema.name
            by_table[table] = by_table.get(table, 0) + len(pairs)

    def _may_drop_rows(self) -> bool:
        return may_drop_rows(self._rows, self.plan, self._query)

    def _fetches_rows(self) -> bool:
        return self.plan.index is not None and not self.projection.from_entries

    def _pairs_wanted(self) -> int | None:
        """Return how many stored pairs to turn into rows next, or None for all that the scan has fetched."""
        if self._wanted is not None:
            # Without filters, each pair is a row, so the limit says how many are needed.
            is_exact = self._wanted > 0 and not (self._demand.drops_rows or self._may_drop_rows())
            return min(self._wanted, MAX_FETCHED) if is_exact else self._size
        if self.projection.keys_only or self.projection.from_entries:
            return None
        # Fetching rows or groups takes a request, which is wasted if the caller stops early.
        fetches = self.plan.index is not None or bool(self._rows.schema.groups) or self.plan.probes_subqueries
        return self._size if fetches else None

    async def skip(self, count: int) -> int:
        """Skip up to `count` pairs at the beginning without reading their rows, and return their number."""
        # Without an index, the pairs are whole rows. So a separate scan of only the keys finds the position.
        is_separate = self.plan.index is None and not self._keys_only
        demand = self._demand._replace(rows=count) if is_separate else self._demand
        stored = self._stored = self._open(None, demand, self._meter, keys_only=self._keys_only or is_separate)
        position = None
        while self.rows_read < count and (pairs := await stored.next_page(min(count - self.rows_read, MAX_FETCHED))):
            self._count(pairs)
            position = pairs[-1][0][self.plan.head_size :]
        self.returned(self.rows_read)
        if is_separate and not stored.is_done:
            self._stored = self._open(position, self._demand._replace(rows=self._wanted), self._meter, keys_only=False)
        return self.rows_read

    def _open(self, after: bytes | None, demand: Demand, meter: CostMeter | None, *, keys_only: bool) -> StoredPages:
        plan = self.plan
        if self._query.correlated and demand.rows is not None and not self._may_drop_rows():
            # This query runs for each of many values, and its limit says exactly what it needs.
            meter = None
        elif meter is not None and demand.takes_all and not self._query.correlated:
            meter.expect(sum(map(len, plan.spans)) - len(plan.points))
        paging, self._size = paging_for(plan, demand, keys_only=keys_only, meter=meter)
        along = self._groups_along() if plan.points and not keys_only else None
        if plan.ties is None:
            return open_pages(self._reads, keys_only, along, plan, after, paging)
        return TiesByKey(functools.partial(open_pages, self._reads, keys_only, along), plan, plan.ties, after, paging)

    def _groups_along(self) -> KeysAlong | None:
        """Return a function from a row's key to the keys of its needed field groups, or None if there are none."""
        rows = self._rows
        if self.plan.index is not None or not rows.schema.groups or rereads_rows(self._txn, rows, self.projection):
            return None
        layout, groups = rows.layout, needed_groups(rows, self.projection)
        return lambda row_key: [layout.group_key(layout.encoded_of_row(row_key), group) for group in groups]


def trusts_entries(txn: Reader) -> bool:
    """Return True if every entry that `txn` sees is current. After a write, a pessimistic one may see stale ones."""
    return not (isinstance(txn, AsyncTransaction) and txn.is_pessimistic and has_writes(txn))


# --- filtering --------------------------------------------------------------------------------------------------------
# Drop the loaded rows that the ranges of a query could not exclude.
#
# In a field with several classes, Python may be unable to evaluate a condition, such as `c.value.startswith("a")` for
# 5. A row with such a *type mismatch* does not meet the condition, just as an index does not find it. The application
# may mean that, so a read only warns. A write raises RowError.


class Filter:
    """Applies the filters of `plan` to pages of rows of the form `fields`.

    If a condition cannot be evaluated for a row, the row is kept unless another condition drops it; see `RowErrors`.
    """

    __slots__ = ("_errors", "_filters", "_plan", "_probing", "_read", "_semi_join")

    def __init__(
        self, reads: Reads, records: Records[Any], plan: QueryPlan, query: Query, fields: Fields, errors: RowErrors
    ) -> None:
        self._filters = watched(plan.filters, records, query)
        self._probing: Sequence[Condition] = ()
        if plan.probes_subqueries:
            self._filters, self._probing = _before_and_after_probing(plan.filters, self._filters)
            self._semi_join = SemiJoin(reads, query)
        self._plan = plan
        self._read = reader_of_fields(records, fields)
        self._errors = errors

    async def matching(self, page: RowBatch) -> RowBatch:
        """Return the rows that no filter drops."""
        errors: dict[bytes, RowError] = {}
        page = self._meeting(page, self._filters, errors)
        for condition in self._probing:
            if page.rows:
                bound = await self._semi_join.bound_for([condition], page.rows, self._read)
                page = self._meeting(page, bound, errors)
        if errors:
            self._errors.add({key: errors[key] for key in page.encoded_keys() if key in errors})
        return page

    def _meeting(self, page: RowBatch, filters: Sequence[Condition], errors: dict[bytes, RowError]) -> RowBatch:
        if not filters:
            return page
        condition = filters[0] if len(filters) == 1 else AllOf(tuple(filters))
        readers: Iterable[Read] = [functools.partial(self._read, row) for row in page.rows]
        if self._plan.has_many_terms():
            # A row's values are prepared once for all conditions, since there may be thousands of both.
            readers = map(RowValues, readers)
        kept: list[bool] = []
        for read in readers:
            try:
                kept.append(condition.matches(read))
            except RowError as error:
                errors.setdefault(page.encoded_keys()[len(kept)], _without_frames(error))
                kept.append(True)
        return page.only(kept)


class ColumnFilter:
    """Filters that are all `==` or `in_` on stored fields. They cannot fail, so each tests a whole page at once."""

    __slots__ = ("_column", "_filters")

    def __init__(self, filters: Sequence[OneOf], records: Records[Any], fields: Fields) -> None:
        self._filters = filters
        self._column: Callable[[Sequence[Any], str], Sequence[object]]
        self._column = records.column if fields is None else _column_of_dicts

    async def matching(self, page: RowBatch) -> RowBatch:
        """Return the rows that no filter drops."""
        for condition in self._filters:
            page = page.only(condition.accepts_each(self._column(page.rows, condition.subject.field)))
        return page


def _column_of_dicts(rows: Sequence[Any], field: str) -> Sequence[object]:
    return list(map(operator.itemgetter(field), rows))


def _are_lists_of_values(conditions: Sequence[Condition], records: Records[Any]) -> bool:
    """Return True if each condition is `==` or `in_` on a stored field."""
    for condition in conditions:
        if type(condition) is not OneOf or condition.subject.field not in records.fields:
            return False
    return True


def _without_frames(error: RowError) -> RowError:
    """Return `error` without its tracebacks, whose frames would keep a whole page of rows in memory."""
    if error.__cause__ is not None:
        error.add_note("".join(traceback.format_tb(error.__cause__.__traceback__, -1)).rstrip())
        error.__cause__.__traceback__ = None
    return error.with_traceback(None)


def _before_and_after_probing(
    given: Sequence[Condition], filters: Sequence[Condition]
) -> tuple[list[Condition], list[Condition]]:
    """Split `filters` into those to apply before any subquery is probed, and the rest, to keep probes few.

    `given` has the same conditions without the wrappers that report type mismatches.
    """
    before: list[Condition] = []
    after: list[Condition] = []
    for plain, condition in zip(given, filters, strict=True):
        # A later condition that reports type mismatches must not see the rows that a subquery excludes.
        if subqueries_of([condition]) or (after and condition is not plain):
            after.append(condition)
        else:
            before.append(condition)
    return before, after


# --- type mismatches --------------------------------------------------------------------------------------------------


def watched(conditions: Sequence[Condition], records: Records[Any], query: Query) -> list[Condition]:
    """Wrap `conditions` so that a type mismatch warns once in a read, and raises RowError in a write."""
    rules = _Rules(records, query.changes_rows)
    return [_watched(condition, rules, is_nested=False) for condition in conditions]


class _Rules(NamedTuple):
    records: Records[Any]
    changes_rows: bool


def _watched(condition: Condition, rules: _Rules, is_nested: bool) -> Condition:
    raises = rules.changes_rows
    if isinstance(condition, FieldComparison):
        paths = (condition.left, condition.right)
        if not any(path.members or rules.records.type_of(path.root.field).is_loose for path in paths):
            return condition
        return _WatchedComparison(condition, raises=raises)
    if isinstance(condition, Leaf):
        if isinstance(condition, TypedLeaf) and (is_nested or rules.records.type_of(condition.subject.field).is_loose):
            return _WatchedLeaf(condition, raises=raises)
    elif isinstance(condition, (AllOf, AnyOf)):
        parts = [_watched(part, rules, is_nested) for part in condition.parts]
        return type(condition)(tuple(parts), condition.depth)
    elif isinstance(condition, Negation):
        return Negation(_watched(condition.inner, rules, is_nested), condition.depth)
    elif isinstance(condition, Nested):
        return dataclasses.replace(condition, inner=_watched(condition.inner, rules, is_nested=True))
    return condition


class _Watched[C: Condition](Condition):
    """A condition that raises RowError for a type mismatch, or warns of the first one."""

    __slots__ = ("_has_warned", "_inner", "_raises")

    def __init__(self, inner: C, *, raises: bool) -> None:
        self._inner = inner
        self._raises = raises
        self._has_warned = False

    def _report(self, subject: Subject, found: str) -> None:
        error = subject.error(
            f"has a value of class {found}, for which Python cannot evaluate {shown(self._inner)}: put a "
            "condition that excludes such rows before it, or pass a function of the record instead"
        )
        if self._raises:
            raise error
        warn_caller(str(error), QueryWarning)
        self._has_warned = True

    def subjects(self) -> Iterable[Subject]:
        return self._inner.subjects()


class _WatchedLeaf(_Watched[TypedLeaf]):
    __slots__ = ()

    def matches(self, read: Read) -> bool:
        leaf = self._inner
        value = comparable(read(leaf.subject.field))
        if leaf.accepts(value):
            return True
        if value is not None and not self._has_warned and leaf.is_mismatch(value):
            self._report(leaf.subject, type(value).__name__)
        return False


class _WatchedComparison(_Watched[FieldComparison]):
    __slots__ = ()

    def matches(self, read: Read) -> bool:
        comparison = self._inner
        left, right = comparison.values(read)
        if comparison.accepts(left, right):
            return True
        if not self._has_warned and comparison.is_mismatch(left, right):
            self._report(comparison.left.root, f"{type(left).__name__} beside one of class {type(right).__name__}")
        return False
