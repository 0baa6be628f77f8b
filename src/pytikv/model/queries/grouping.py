"""Count the rows of a query by the values of a field, for `Select.count_by`.

If an index has the field and can search the conditions, its entries are counted, and no row is read.
"""

from __future__ import annotations

import collections
import dataclasses
import enum
import typing
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Generic, TypeVar, cast

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.columns import FieldTypes, has_elements
from pytikv.model.queries.observing import noted
from pytikv.model.queries.pages import RowPages, pairs_are_rows
from pytikv.model.queries.planner import KEPT_BY_KEYS, Planner
from pytikv.model.queries.plans import Plan
from pytikv.model.queries.query import Query
from pytikv.model.queries.settling import settled, with_subqueries
from pytikv.model.records.fields import Field
from pytikv.model.records.hints import arms_but_none, is_a
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.table_schema import IndexSchema

R = TypeVar("R")


class Grouping(Generic[R]):
    """The counts of one field or property. A row with a collection counts once for each distinct element."""

    def __init__(self, rows: Rows[R], types: FieldTypes[R], planner: Planner[R], field: str) -> None:
        self._rows = rows
        self._types = types
        self._planner = planner
        self._field = field
        self._is_by_element = has_elements(types.of(field)) and not _is_fixed_tuple(rows.records.part(field))
        self._kind = types.of_element(field) if self._is_by_element else types.of(field)

    async def count(self, txn: Reader, query: Query) -> dict[Any, int]:
        """Return the number of rows for each value."""
        plan = await with_subqueries(txn, self._planner.plan(query))
        query = query._replace(conditions=tuple(plan.conditions), fields=())
        if by_entries := await self._plan_for_entries(txn, query):
            pages = RowPages(txn, self._rows, by_entries, query, reads_all=True)
            return await noted(pages, self._of_entries(pages))
        is_property = self._field not in self._rows.records.fields
        query = query._replace(fields=None if is_property else (self._field,))
        pages = RowPages(txn, self._rows, plan, query, reads_all=True)
        return await noted(pages, self._of_rows(pages, are_records=is_property))

    # --- from rows ----------------------------------------------------------------------------------------------------

    async def _of_rows(self, pages: RowPages[R], *, are_records: bool) -> dict[Any, int]:
        read: Any = self._rows.records.get if are_records else dict.__getitem__
        counts = collections.Counter[object]()
        while page := await pages.next_page():
            values = [read(row, self._field) for row in page]
            try:
                counts.update(self._counted(values))
            except TypeError as error:
                raise self._kind.subject.error(f"has values that count_by cannot use as keys: {error}") from error
        return dict(counts)

    def _counted(self, values: Sequence[object]) -> Iterable[object]:
        if self._is_by_element:
            return _elements(values)
        if self._kind.classes is None:
            # Without a type, each row's value decides whether it has elements.
            return _elements([one if isinstance(one, (list, set, frozenset, dict)) else [one] for one in values])
        return values

    # --- from entries -------------------------------------------------------------------------------------------------

    async def _plan_for_entries(self, txn: Reader, query: Query) -> Plan | None:
        """Return a plan in which each entry counts once for the value in its key, if there is one."""
        if query.is_sliced or not self._is_kept_by_keys():
            return None
        for index in self._rows.schema.indexes.values():
            if not self._may_count(index, query):
                continue
            try:
                plan = self._planner.plan(query._replace(named=index.name))
                if self._is_by_element:
                    plan = dataclasses.replace(plan, has_repeats=False)
                if pairs_are_rows(txn, self._rows, plan, query):
                    return await settled(txn, self._rows, plan, is_resumed=False)
            except (RowError, SchemaError):
                # The index cannot search these values or is not built, but the rows can still be read.
                continue
        return None

    def _is_kept_by_keys(self) -> bool:
        classes = set(self._kind.classes or (object,)) - {type(None)}
        if len(classes) != 1 or self._kind.is_loose:
            return False
        (cls,) = classes
        if issubclass(cls, enum.Enum):
            return KEPT_BY_KEYS.issuperset(self._kind.key_classes or (object,))
        return cls in KEPT_BY_KEYS

    def _may_count(self, index: IndexSchema, query: Query) -> bool:
        """Tell whether an index has the field, and an entry for everything that is to be counted."""
        if self._field not in index.fields or (index.each == self._field) != self._is_by_element:
            return False
        if query.named != index.name and (query.named is not None or index.where is not None):
            return False
        # With text keys, None has no entry, and the type of an element is lost.
        if self._rows.schema.is_text:
            return index.each is None and not any(self._types.of(field).allows_none for field in index.fields)
        # A condition on one element would hide the other elements of its rows.
        searched = {subject.field for condition in query.conditions for subject in condition.subjects()}
        return not self._is_by_element or self._field not in searched

    async def _of_entries(self, pages: RowPages[R]) -> dict[Any, int]:
        plan, counts = pages.plan, collections.Counter[object]()
        assert plan.index is not None
        while pairs := await pages.next_stored():
            entries = EntryPage(self._rows.layout, plan.index, pairs, plan.head_size)
            counts.update(entries.columns((self._field,))[self._field])
            pages.accept(len(pairs))
        # Keys hold the values of an enum's members.
        return {self._kind.typed(value): count for value, count in counts.items()}


def _is_fixed_tuple(field: Field | None) -> bool:
    """Tell whether a field has tuples of a fixed length, such as points. These are one value each."""
    assert field is not None
    return any(is_a(arm, tuple) and _has_fixed_length(arm) for arm in arms_but_none(field.hint))


def _has_fixed_length(arm: object) -> bool:
    members = typing.get_args(arm)
    return hasattr(arm, "_fields") or (bool(members) and ... not in members)


def _elements(values: Sequence[object]) -> Iterator[object]:
    for value in values:
        if value is not None:
            yield from dict.fromkeys(cast("Iterable[object]", value))
