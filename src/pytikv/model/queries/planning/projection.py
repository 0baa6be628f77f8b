"""Decide how little of each row a query may read. No I/O.

The rows of a query are the records that `get` returns. A shortcut (keys only, index entries only, some fields only) is
taken only where it is known to give the same result. Otherwise the records are read.
"""

from typing import Final, NamedTuple

from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.rows.by_key import Rows


class Projection(NamedTuple):
    """What a query reads of each row."""

    fields: tuple[str, ...] | None
    """The fields to decode, or None for whole records."""
    from_entries: bool = False
    """Whether these fields are taken from the entries of the index, without reading the rows."""
    keys_only: bool = False
    """Whether each stored key is one row of the result and no field is needed, as in a count."""


RECORDS: Final = Projection(None)
_ENTRY_KEYS: Final = Projection((), from_entries=True, keys_only=True)


def projection_of[R](rows: Rows[R], plan: QueryPlan, query: Query, *, trusts_entries: bool = True) -> Projection:
    """Return the least that `query` must read of each row of `plan`.

    `trusts_entries` is False if the reader may see index entries whose rows have changed.
    """
    # The caller wants whole records.
    if query.fields is None:
        return RECORDS

    # The cheapest case is a count, if each key in the ranges is one row of the result.
    index = plan.index
    wants_nothing = not query.fields and plan.sort is None and not may_drop_rows(rows, plan, query)
    if index is None and wants_nothing:
        return Projection((), keys_only=True)
    # In an index, that also needs entries that are known to match the records.
    if wants_nothing and trusts_entries and rows.has_exact_fields:
        return _ENTRY_KEYS

    # Otherwise fields must be decoded: those of the result, and those that the filters and the sort read.
    fields = query.fields
    if plan.filters or plan.sort:
        filtered = [*plan.filtered_fields(), *[part.field for part in plan.sort or ()]]
        # A name that is no field is a property or a term, which is computed from the record.
        if not rows.records.fields.keys() >= set(filtered):
            return RECORDS
        fields = (*fields, *filtered)
    # A function may read any field, and a validator may change any.
    if query.where is not None or not _are_exact(rows, plan, fields):
        return RECORDS
    # A scan of the table has no entry to check, so it needs no further fields.
    if index is None:
        return Projection(_unique(fields))

    # Only the record tells which of its entries in an index over elements is the first.
    if plan.has_repeats:
        return RECORDS
    # The entries can replace the rows if they have all fields, including the one that shows expiry.
    with_expiry = fields if rows.schema.expires is None else (*fields, rows.schema.expires)
    if trusts_entries and plan.facts.held.issuperset(with_expiry):
        return Projection(_unique(with_expiry), from_entries=True, keys_only=wants_nothing)

    # The rows must be read, and checked against their entries. For an ordinary index, that takes only its fields. A
    # partial or computed index, or one over elements, is checked on the whole record.
    if index.where is not None or index.each is not None or rows.layout.is_computed(index):
        return RECORDS
    return Projection(_unique(fields + index.fields))


def _are_exact[R](rows: Rows[R], plan: QueryPlan, fields: tuple[str, ...]) -> bool:
    """Return True if decoding only `fields` and the plan's index fields gives the same values as the whole record.

    That may not be so if the table's class has validators, which can change a field.
    """
    if rows.has_exact_fields:
        return True
    index, schema = plan.index, rows.schema
    if rows.inexact_fields is None or (index is not None and (index.where or rows.layout.is_computed(index))):
        return False
    return rows.inexact_fields.isdisjoint([*fields, *(index.fields if index else ()), schema.expires])


def needed_groups[R](rows: Rows[R], projection: Projection) -> list[str]:
    """Return the field groups that hold the fields of `projection`."""
    if projection.fields is None:
        return list(rows.schema.groups)
    return [group for group in rows.groups_of(projection.fields) if group is not None]


def may_drop_rows[R](rows: Rows[R], plan: QueryPlan, query: Query) -> bool:
    """Return True if the ranges of a plan may hold rows or entries that are not part of the result."""
    has_conditions = bool(plan.filters) or query.where is not None
    return has_conditions or plan.has_repeats or rows.schema.expires is not None


def _unique(fields: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(fields))
