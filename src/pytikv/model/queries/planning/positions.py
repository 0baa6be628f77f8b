"""Translate a position in the order of a query from one plan to another. No I/O.

A *rank* is a row's encoded values of the order, followed by its encoded key. Ranks are the same for all access paths. A
*mark* is a dict of the field values that can be decoded from a position.

Take `select(shop=7, status="open").order_by("day")` on a table with the key `id`. Its first page ends with row 42,
whose day is 5. Tuples stand for their encodings:

    the fixed plan reads the index (shop, day)    position  (7, 5, 42)        the cursor holds this
    `mark_at` takes the order and the key         mark      day=5, id=42      and the constants shop=7, status="open"
    `position_of` in the index (status, day)      position  ("open", 5, 42)   that plan continues behind it
    `rank_of`, for a plan that sorts              rank      (5, 42)           the sort drops all rows up to it

A unique index on (shop, day) would have the position (7, 5), whose mark lacks the key. Its rank is (5, `_AFTER_ALL`),
behind all rows of that day. An arm of a union with `day=9` has no position for day 5, so `plan_near` cuts its ranges.
"""

import itertools
from collections.abc import Mapping, Sequence, Set
from typing import Final

from pytikv._support.dates import datetime
from pytikv.codec.tuples import Desc, decode_first, encode
from pytikv.model.errors import RowError
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.planning.searches import FILTER, SINGLE
from pytikv.model.storage.key_encoding import End
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import Part

Mark = Mapping[str, object]

_AFTER_ALL: Final = b"\xff"
"""A byte that sorts after every encoded key part, and after every string of a text key."""


def mark_at(plan: QueryPlan, position: bytes, order: Sequence[Part]) -> Mark:
    """Decode a `position` of `plan` into a dict with the row's values of the `order` fields and the primary key."""
    if plan.sort is not None:
        return mark_of_rank(plan.layout, plan.sort, position)
    fields = {*plan.layout.schema.key_fields, *(part.field for part in order)}
    return plan.layout.encoding.values_in(plan.index, position, fields)


def mark_of_rank(layout: Layout, order: Sequence[Part], rank: bytes) -> Mark:
    """Decode the sort key `rank` into a dict with the row's values of the `order` fields and the primary key."""
    if rank.endswith(_AFTER_ALL) and (mark := _mark_of_open_rank(order, rank)) is not None:
        return mark
    values, encoded_key = decode_first(rank, len(order))
    return _by_fields(order, values) | layout.encoding.values_in(None, encoded_key, layout.schema.key_fields)


def _mark_of_open_rank(order: Sequence[Part], rank: bytes) -> Mark | None:
    """Return the field values in an incomplete rank, which ends in the byte 0xff. Return None for a complete one."""
    for count in range(len(order) + 1):
        # After a string, that byte would be decoded as the escape of a zero byte.
        values, rest = decode_first(rank.removesuffix(_AFTER_ALL), count)
        if not rest:
            return _by_fields(order, values)
    return None


def _by_fields(order: Sequence[Part], values: Sequence[object]) -> dict[str, object]:
    plain = [value.value if isinstance(value, Desc) else value for value in values]
    return dict(zip([part.field for part in order], plain, strict=False))


def rank_of(layout: Layout, order: Sequence[Part], mark: Mark, encoded_key: bytes | None = None) -> bytes:
    """Return the sort key, in `order`, of the row whose field values are `mark`.

    If `mark` lacks a field, the result sorts after all rows that equal `mark` in the preceding fields.
    """
    rank = b""
    for part in order:
        if part.field not in mark:
            return rank + _AFTER_ALL
        rank += rank_of_value(part, mark[part.field])
    return rank + (encoded_key or _encoded_key(layout, mark) or _after_partial_key(layout, mark))


def _after_partial_key(layout: Layout, mark: Mark) -> bytes:
    """Return the end of the range of row keys that begin with the leading key fields in `mark`."""
    fields = itertools.takewhile(mark.__contains__, layout.schema.key_fields)
    _, end = layout.encoding.equals(None, [mark[field] for field in fields])
    return end


def rank_of_value(part: Part, value: object) -> bytes:
    """Encode `value` for the order field `part` of a rank. Raises InvalidArgument if it cannot be sorted."""
    # No index can hold a time without a zone, but such times have an order among themselves.
    if isinstance(value, datetime.datetime) and value.utcoffset() is None:
        value = value.replace(tzinfo=datetime.UTC)
    return encode((Desc(value) if part.is_descending else value,))


def _encoded_key(layout: Layout, mark: Mark) -> bytes | None:
    fields = layout.schema.key_fields
    if not mark.keys() >= set(fields):
        return None
    return layout.encoded_key([mark[field] for field in fields])


def position_of(plan: QueryPlan, mark: Mark, order: Sequence[Part]) -> bytes | None:
    """Return the position in `plan` of the row with the field values `mark`, or None if that needs more key fields."""
    layout, index = plan.layout, plan.index
    if plan.sort is not None:
        return rank_of(layout, plan.sort, mark)
    encoded_key = _encoded_key(layout, mark)
    if index is None:
        return encoded_key

    known = _known_values(plan, mark, order)
    is_exclusive = _omits_key(plan, mark, order)
    if encoded_key is None and not is_exclusive:
        return None
    # The row must not be returned again, whatever values it has in the parts that the order ignores.
    is_reversed = plan.reverse if plan.ties is None else plan.ties.reverse
    values = [known.get(field, End.FIRST if is_reversed else End.LAST) for field in index.fields]
    for part, value in zip(index.parts[plan.merged :], values[plan.merged :], strict=True):
        if part.is_descending and value is End.LAST:
            # The last value of a descending part is None, and even a unique entry with None ends in the row's key.
            is_exclusive = False
    return layout.encoding.position_of(index, values, None if is_exclusive else encoded_key)


def _omits_key(plan: QueryPlan, mark: Mark, order: Sequence[Part]) -> bool:
    """Return True if the plan's index entry for the values `mark` lacks the primary key: it is unique, without None."""
    return plan.index is not None and plan.index.is_unique and None not in _known_values(plan, mark, order).values()


def plan_near(plan: QueryPlan, mark: Mark, order: Sequence[Part], *, is_arm: bool) -> QueryPlan | None:
    """Return `plan` narrowed to continue near a cursor's row, or None if the caller can use that row's exact position.

    `mark` has the field values of the row. The narrowed plan may repeat some earlier rows, which the caller drops.

    Only an arm of a union can lack an exact position, in two cases. The arm may fix a field of the order or of the key
    to another value than the row has. Or it may read a unique index, where the entry with the row's values may now
    belong to a row with a higher key.
    """
    parts, key_fields = (*order, *plan.layout.schema.key), plan.layout.schema.key_fields
    fixed = plan.fixed_among(parts)
    differs = [field for field, forms in fixed.items() if field not in mark or list(forms) != [mark[field]]]
    if not differs and not (is_arm and _omits_key(plan, mark, order)):
        return None

    # The rows that equal the mark in the fields before this one lie either all before the mark or all behind it.
    at = [part.field for part in parts].index(differs[0]) if differs else len(parts)
    before = list(dict.fromkeys(part.field for part in parts[:at] if part.field not in fixed))
    try:
        is_passed = bool(differs) and all(
            _sorts_before(plan.layout, order, at, form, mark) for form in fixed[differs[0]]
        )
        if not before or not plan.spans:
            return plan.within(b"", b"") if is_passed else plan
        leading, count = _leading_values(plan, mark, _until_unique(before, set(key_fields).difference(fixed)))
        return _from_values(plan, leading, skips_equal=is_passed and count == len(before))
    except RowError:
        # Text keys cannot hold every value of a condition or of a mark.
        return plan


def _sorts_before(layout: Layout, order: Sequence[Part], at: int, value: object, mark: Mark) -> bool:
    """Return True if `value` is known to sort before the value that the cursor's row, `mark`, has in one sort field.

    The sort fields are those of `order`, followed by those of the primary key. `at` is the field's index among them.
    """
    if at < len(order):
        part = order[at]
        return part.field in mark and rank_of_value(part, value) < rank_of_value(part, mark[part.field])
    encoded_key = _encoded_key(layout, mark)
    if encoded_key is None:
        return False
    # Ties go by the stored key, and the texts of text keys need not sort like their values.
    earlier = [mark[field] for field in layout.schema.key_fields[: at - len(order)]]
    _, end = layout.encoding.equals(None, [*earlier, value])
    return end <= encoded_key


def _until_unique(fields: Sequence[str], key_fields: Set[str]) -> Sequence[str]:
    """Return the shortest prefix of `fields` that includes all `key_fields`, or else all of `fields`."""
    return next((fields[:count] for count in range(len(fields)) if key_fields <= set(fields[:count])), fields)


def _leading_values(plan: QueryPlan, mark: Mark, fields: Sequence[str]) -> tuple[list[object], int]:
    """Return the values with which the plan's keys begin for the rows that equal `mark` in the sort fields `fields`.

    These values may cover only the first of `fields`. The second result says how many.
    """
    key_fields = plan.layout.schema.key_fields
    stored = key_fields if plan.index is None else (*plan.index.fields, *(() if plan.index.is_unique else key_fields))
    # The parts that only break ties may be read in the other direction.
    stored = stored[: plan.ties and plan.ties.parts]
    known = {field: forms[0] for field, forms in plan.fixed_among(list(map(Part, stored))).items() if len(forms) == 1}
    values: list[object] = []
    size = count = 0
    for at, field in enumerate(stored):
        search = plan.searches.get(field, FILTER)
        if at < plan.merged or (at < plan.path.served and search.kind == "value"):
            values.append(search.values[0])
        elif field in known:
            values.append(known[field])
        elif field in fields[count : count + 1] and field in mark:
            known[field] = mark[field]
            values.append(mark[field])
            size, count = len(values), count + 1
        else:
            break
    return values[:size], count


def _from_values(plan: QueryPlan, leading: Sequence[object], *, skips_equal: bool) -> QueryPlan:
    """Narrow `plan` to begin at the keys with the prefix `leading`, or after them if `skips_equal` is set."""
    if not leading:
        return plan
    encoding, index = plan.layout.encoding, plan.index
    size = len(encoding.parts_of(index))
    start, end = encoding.equals(index, leading[:size])
    cut = encoding.leading_size(index, start, plan.merged) if plan.ignored else 0
    if leading[size:]:
        start, end = [start + border for border in encoding.equals(None, leading[size:])]
    if plan.reverse:
        return plan.within(b"", (start if skips_equal else end)[cut:])
    return plan.within((end if skips_equal else start)[cut:], _AFTER_ALL)


def _known_values(plan: QueryPlan, mark: Mark, order: Sequence[Part]) -> dict[str, object]:
    """Return the values of the plan's index fields that follow from `mark` or from the query's conditions."""
    assert plan.index is not None
    ordered = {part.field for part in order}
    known = {field: mark[field] for field in plan.index.fields if field in mark and field != plan.index.each}
    has_one_range = not plan.ignored and not plan.has_subqueries
    for at, field in enumerate(plan.index.fields):
        search = plan.searches.get(field, FILTER)
        # A list does not tell which of its values the row has, unless it leaves a single range.
        has_one_value = has_one_range if at < plan.merged else search.kind in SINGLE
        if field not in known and field not in ordered and has_one_value and search.values:
            # Several values can leave a single range, because text keys have none for None.
            known[field] = max(search.values, key=lambda value: value is not None)
    return known
