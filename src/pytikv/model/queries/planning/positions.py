"""Translate a place in the order of a query from one plan to another. No I/O.

A *rank* is the position that `running.sorting` gives a row: its encoded values of the order, and then its encoded key.
Ranks are the same for all paths. A *mark* is what a position tells about its row: some values, by their fields.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from pytikv._dates import datetime
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.planning.searches import FILTER
from pytikv.model.storage.key_encoding import End
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import Part
from pytikv.model.storage.tuples import Desc, decode_first, encode

Mark = Mapping[str, object]

_AFTER_ALL: Final = b"\xff"
"""No encoded part and no text begins with this byte."""


def mark_at(plan: Plan, position: bytes, order: Sequence[Part]) -> Mark:
    """Return the values of the order and of the key that a position of a plan has."""
    if plan.sort is not None:
        return mark_of_rank(plan.layout, plan.sort, position)
    fields = {*plan.layout.schema.key_fields, *(part.field for part in order)}
    return plan.layout.encoding.values_in(plan.index, position, fields)


def mark_of_rank(layout: Layout, order: Sequence[Part], rank: bytes) -> Mark:
    """Return the values in a rank."""
    if rank.endswith(_AFTER_ALL) and (mark := _mark_of_open_rank(order, rank)) is not None:
        return mark
    values, encoded_key = decode_first(rank, len(order))
    return _by_fields(order, values) | layout.encoding.values_in(None, encoded_key, layout.schema.key_fields)


def _mark_of_open_rank(order: Sequence[Part], rank: bytes) -> Mark | None:
    """Return the values in a rank that `rank_of` has cut short with `_AFTER_ALL`. Return None for any other rank."""
    for count in range(len(order) + 1):
        # Behind a text, that byte would be read as the escape of a zero.
        values, rest = decode_first(rank.removesuffix(_AFTER_ALL), count)
        if not rest:
            return _by_fields(order, values)
    return None


def _by_fields(order: Sequence[Part], values: Sequence[object]) -> dict[str, object]:
    plain = [value.value if isinstance(value, Desc) else value for value in values]
    return dict(zip([part.field for part in order], plain, strict=False))


def rank_of(layout: Layout, order: Sequence[Part], mark: Mark, encoded_key: bytes | None = None) -> bytes:
    """Return the rank of a mark. A mark may lack its last values if the first ones identify a single row."""
    rank = b""
    for part in order:
        if part.field not in mark:
            return rank + _AFTER_ALL
        rank += rank_of_value(part, mark[part.field])
    return rank + (encoded_key or _encoded_key(layout, mark) or _AFTER_ALL)


def rank_of_value(part: Part, value: object) -> bytes:
    """Return the bytes that a value of the order has in a rank. Raises InvalidArgument if it has no order."""
    # No index can hold a time without a zone, but such times have an order among themselves.
    if isinstance(value, datetime.datetime) and value.utcoffset() is None:
        value = value.replace(tzinfo=datetime.UTC)
    return encode((Desc(value) if part.is_descending else value,))


def _encoded_key(layout: Layout, mark: Mark) -> bytes | None:
    fields = layout.schema.key_fields
    if not mark.keys() >= set(fields):
        return None
    return layout.encoded_key([mark[field] for field in fields])


def position_of(plan: Plan, mark: Mark, order: Sequence[Part]) -> bytes | None:
    """Translate a mark into a position of a plan, to continue after it. None if that needs a key the mark lacks."""
    layout, index = plan.layout, plan.index
    if plan.sort is not None:
        return rank_of(layout, plan.sort, mark)
    encoded_key = _encoded_key(layout, mark)
    if index is None:
        return encoded_key

    known = _known_values(plan, mark, {part.field for part in order})
    is_exclusive = index.is_unique and None not in known.values()
    if encoded_key is None and not is_exclusive:
        return None
    # The row must not come again, whatever it has in the parts that the order ignores.
    is_reversed = plan.reverse if plan.ties is None else plan.ties.reverse
    values = [known.get(field, End.FIRST if is_reversed else End.LAST) for field in index.fields]
    return layout.encoding.position_of(index, values, None if is_exclusive else encoded_key)


def plan_near(plan: Plan, mark: Mark, order: Sequence[Part]) -> Plan | None:
    """Return a part of a plan with all rows that follow a mark, and perhaps earlier ones. None: it needs no such part.

    A mark has no position in an arm of a union that fixes a field of the order or of the key to another value.
    """
    parts = (*order, *plan.layout.schema.key)
    fixed = plan.fixed_among(parts)
    differs = [field for field, forms in fixed.items() if field not in mark or list(forms) != [mark[field]]]
    if not differs:
        return None

    before = parts[: [part.field for part in parts].index(differs[0])]
    if any(part.field not in fixed for part in before):
        return _from_values(plan, {part.field: mark[part.field] for part in before[: len(order)] if part.field in mark})
    # This field alone decides, so either all rows follow the mark or none does.
    deciding = parts[len(before)]
    if deciding.field not in mark:
        return plan
    reached = rank_of_value(deciding, mark[deciding.field])
    if all(rank_of_value(deciding, form) < reached for form in fixed[deciding.field]):
        return plan.within(b"", b"")
    return plan


def _from_values(plan: Plan, values: Mark) -> Plan:
    """Return a plan without the rows that come before some values of the first fields of its order."""
    encoding, index = plan.layout.encoding, plan.index
    if plan.layout.schema.is_text or not plan.spans:
        return plan
    leading: list[object] = []
    size = 0
    # The parts that only break ties may be read in the other direction.
    for at, part in enumerate(encoding.parts_of(index)[: plan.ties and plan.ties.parts]):
        search = plan.searches.get(part.field, FILTER)
        if search.values and (at < plan.merged or search.kind in ("value", "none")):
            leading.append(search.values[0])
        elif part.field in values and search.kind != "number":
            leading.append(values[part.field])
            size = len(leading)
        else:
            break
    if not size:
        return plan

    start = encoding.encode(index, leading[:size])
    used = start[encoding.leading_size(index, start, plan.merged) if plan.ignored else 0 :]
    return plan.within(b"", used + _AFTER_ALL) if plan.reverse else plan.within(used, _AFTER_ALL)


def _known_values(plan: Plan, mark: Mark, ordered: Collection[str]) -> dict[str, object]:
    """Return the values of an index that the row of a mark is known to have."""
    assert plan.index is not None
    known = {field: mark[field] for field in plan.index.fields if field in mark and field != plan.index.each}
    for at, field in enumerate(plan.index.fields):
        search = plan.searches.get(field)
        is_merged = at < plan.merged and (bool(plan.ignored) or plan.has_subqueries)
        if field not in known and field not in ordered and not is_merged and search is not None and search.values:
            # Several values can leave a single range, because text keys have none for None.
            known[field] = max(search.values, key=lambda value: value is not None)
    return known
