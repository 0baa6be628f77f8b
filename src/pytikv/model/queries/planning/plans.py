"""Plans, and the trees that combine them. No I/O.

A `QueryPlan` has the ranges of one access path, and the conditions to check for each row. If a query has several
candidates, these form a tree whose leaves are plans:

    CheapestOf                  select((c.owner == 7) | (c.editor == 7), status="open")
      Plan  index 'status'
      UnionOf
        Plan  index 'owner'
        Plan  index 'editor', without the rows of owner 7
"""

import bisect
import dataclasses
import operator
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.codec.tuples import encode
from pytikv.errors import InvalidArgument
from pytikv.model.errors import RowError
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.subqueries import Results, SubqueryUse
from pytikv.model.queries.planning.access_paths import AccessPath, Shape, Ties
from pytikv.model.queries.planning.searches import FILTER, SINGLE, Search
from pytikv.model.storage.key_encoding import Range, path_name
from pytikv.model.storage.layout import Layout, Span
from pytikv.model.storage.table_schema import IndexSchema, Part

FIRST_KEYS: Final = 100
"""The first page of each candidate in a plan race. A candidate with no more rows is *short*, and wins at once."""
_MANY_TERMS: Final = 8


class IndexFacts(NamedTuple):
    """What all plans that read the same index have in common. The defaults describe the table's primary key."""

    held: frozenset[str] = frozenset()
    """The fields that can be read from the index's entries."""
    identity: str = "None"
    """The text that identifies the index within `QueryPlan.identity`."""


class Pending(NamedTuple):
    """The subqueries that must be read before a plan can run, and a function that plans again with their results."""

    subqueries: Sequence[SubqueryUse]
    plan_with: Callable[[Results], QueryPlan]
    changes_rows: bool
    """Whether the query that has the subqueries is an update or a delete."""


@dataclasses.dataclass
class QueryPlan:
    """The key ranges, filters and sort by which a query reads one access path."""

    layout: Layout
    path: AccessPath
    index: IndexSchema | None
    """The index of the access path, or None for the table's key."""
    spans: list[list[Span]]
    """Groups of ranges, read one after the other. The ranges of a group must be merged by `rank`."""
    filters: list[Condition]
    """Conditions to check for each row."""
    reverse: bool
    facts: IndexFacts
    ignored: Mapping[bytes, int]
    """For merged ranges: the length of the key prefix that the merge ignores, by the start of each range."""
    conditions: Sequence[Condition]
    """All conditions of the query, also those that the ranges meet."""
    searches: Mapping[str, Search]
    points: frozenset[bytes]
    """The starts of the ranges that are single keys. Each has one span, even in a sharded table."""
    merged: int
    """The number of leading key parts that the merge of the ranges ignores."""
    ties: Ties | None
    probes_subqueries: bool
    """Whether some filters have subqueries, which are probed for each row."""
    has_subqueries: bool
    point_shards: int = 1
    """How often `identity` repeats a single-key range. Cursors of earlier versions list it once for each shard."""
    sort: tuple[Part, ...] | None = None
    """The order in which the rows are sorted in memory. Positions are then ranks."""
    max_sorted: int | None = None
    """The most rows that may be sorted. None: any number."""
    has_repeats: bool = False
    """Whether the ranges may hold several entries of one row."""
    may_coalesce: bool = False
    """Whether neighboring ranges may be read with one scan, because each is for one value and has small entries."""
    pending: Pending | None = None
    """The subqueries that must be read first. If set, the ranges and filters are only placeholders."""
    fallback: Callable[[], QueryPlan | None] = dataclasses.field(default=lambda: None, compare=False)
    """Returns the next best plan, for when the index is not built. None if there is no other plan."""
    shape: Shape | None = dataclasses.field(default=None, compare=False)
    has_alternatives: bool = False
    """Whether another path may be cheaper."""
    has_choices: bool = dataclasses.field(default=False, compare=False)
    """Whether the query needs a plan race. A prepared plan keeps this flag, but not the function `choices`."""
    choices: Callable[[frozenset[str]], Tree | None] | None = dataclasses.field(default=None, compare=False)
    """If set, a plan race runs instead of this plan. The function takes the unbuilt indexes, and returns the `Tree`."""
    single_choice: Callable[[QueryPlan, AccessPath], Tree] | None = dataclasses.field(default=None, compare=False)
    """A function that takes this plan and a candidate path, and returns a `Tree` that reads only that path."""
    is_stand_in: bool = False
    """Whether this plan is a full scan that never runs. It defines the cursor format, and `choices` finds the rows."""
    _ranges: list[Range] | None = dataclasses.field(default=None, compare=False)
    _heads: frozenset[bytes] = dataclasses.field(default=frozenset(), compare=False)
    _terms: int | None = dataclasses.field(default=None, compare=False)

    def copy(self) -> QueryPlan:
        """Return a shallow copy. Most queries need one, and `copy.copy` takes several times as long."""
        plan = object.__new__(QueryPlan)
        plan.__dict__ = self.__dict__.copy()
        return plan

    @property
    def index_name(self) -> str | None:
        """The name of the index, or None for the key."""
        return None if self.index is None else self.index.name

    @property
    def head_size(self) -> int:
        """The length in bytes of the table and index prefix of the plan's keys, or 0 if the plan has no ranges."""
        return len(self.spans[0][0].head) if self.spans else 0

    @property
    def has_only_points(self) -> bool:
        """Whether each range is a single key."""
        return sum(map(len, self.spans)) == len(self.points)

    def in_layout(self, layout: Layout) -> QueryPlan:
        """Return the plan with its ranges moved to where `layout` stores the index, which may have been renamed."""
        if self.index is None or layout.index_heads == self.layout.index_heads:
            return self
        old, new = self.layout.index_head(self.index.name), layout.index_head(self.index.name)
        if old == new:
            return self
        spans = [[span._replace(head=new + span.head[len(old) :]) for span in group] for group in self.spans]
        return dataclasses.replace(self, layout=layout, spans=spans, _ranges=None)

    def gives_ranks(self, order: Sequence[Part]) -> bool:
        """Return True if the rows come sorted by `order`, with ranks that can be decoded from their keys."""
        # A plan for a single row has no order at all.
        if self.sort is not None or self.has_one_row() or self.depends_on_number_class():
            return False
        fixed = self.fixed_among(order)
        known = {*fixed, *self.layout.schema.key_fields, *(self.index.fields if self.index else ())}
        # The first fields of the order may tell the rows of this plan apart, but not from those of other arms.
        if not known.issuperset(part.field for part in order):
            return False
        # A path takes 1 and 1.0 for one value, whereas ranks sort them by their classes.
        return all(len(forms) == 1 and can_encode(forms) for forms in fixed.values())

    def depends_on_number_class(self) -> bool:
        """Return True if the plan's positions depend on whether a row stores a searched number as 1, 1.0 or True."""
        if self.index is None or self.sort is not None or (self.ties is not None and self.ties.skipped):
            return False
        fields = list(self.index.fields[self.merged :])
        if self.index.is_unique:
            # A rank ends in the row's key, which the position of a unique entry lacks.
            fields += self.layout.schema.key_fields
        return any(self.searches.get(field, FILTER).kind == "number" for field in fields)

    def fixed_among(self, parts: Sequence[Part]) -> dict[str, Sequence[object]]:
        """Return the fields among `parts` that the plan restricts to a single value, each with that value's forms.

        A number has several forms, such as 1 and 1.0. These fields do not affect the plan's order, but other arms of a
        union may have other values in them.
        """
        searches = {part.field: self.searches.get(part.field, FILTER) for part in parts}
        elements = [index.each for index in self.layout.schema.indexes.values()]
        return {field: one.values for field, one in searches.items() if one.kind in SINGLE and field not in elements}

    def has_one_row(self) -> bool:
        """Return True if the plan looks up a single row by its whole key or by a unique value."""
        if not self.points:
            return False
        return all(self.searches[part.field].kind != "list" for part in self.layout.encoding.parts_of(self.index))

    def filtered_fields(self) -> list[str]:
        """Return the fields that the filters read."""
        return list(dict.fromkeys([subject.field for one in self.filters for subject in one.subjects()]))

    def has_many_terms(self) -> bool:
        """Return True if the filters have so many comparisons that it pays to cache the field values of each row."""
        if self._terms is None:
            self._terms = len([subject for one in self.filters for subject in one.subjects()])
        return self._terms > _MANY_TERMS

    def describe(self, *, is_pending: bool = False) -> str:
        """Describe the plan for `explain`. `is_pending` says that the values of a subquery are not known yet."""
        count = sum(map(len, self.spans))
        merged = ", merged" if self.ignored else ""
        turned = ", from the end" if self.reverse else ""
        rest = f", filtered by {' and '.join(self.filtered_fields())}" if self.filters else ""
        ranges = f"{count} range{'' if count == 1 else 's'}"
        if is_pending or self.pending is not None:
            ranges = "after a subquery, ranges"
        if self.probes_subqueries:
            rest += ", asking a subquery about each row"
        if self.sort is not None:
            rest += ", sorted in memory"
        return f"{ranges} of {path_name(self.index)}{merged}{turned}{rest}"

    def identity(self) -> str:
        """Return a string that identifies the plan in every process, so that a cursor can be matched with it."""
        if self.has_subqueries or self.is_stand_in:
            # The ranges change with the results of the subqueries, and a cursor must outlast that.
            text = repr((self.facts.identity, sorted(map(repr, self.conditions)), self.reverse, self.merged))
        else:
            text = self._identity_of_ranges()
        # Ties that only skip a number are left out, so that cursors from version 0.4 are still accepted.
        if self.ties is not None and not (self.ties.skipped and self.ties.reverse == self.reverse):
            text += f" ties {(self.ties.parts, self.ties.reverse)}"
        if self.sort is not None:
            text += f" sorted {[(str(part.field), part.is_descending) for part in self.sort]}"
        return text

    def _identity_of_ranges(self) -> str:
        ranges = [
            [(start, end) for _, start, end in group for _ in range(self.point_shards if start in self.points else 1)]
            for group in self.spans
        ]
        filters = [(next(iter(one.subjects())).field, one.identity()) for one in self.filters] if self.filters else []
        if len(filters) > 1:
            filters.sort(key=lambda pair: (pair[0], repr(pair[1])))
        # The text is the repr of a tuple that begins with the index.
        return f"({self.facts.identity}, {repr((ranges, filters, self.reverse, *self.ignored.values()))[1:]}"

    def holds(self, key: bytes) -> bool:
        """Return True if the stored `key` lies in one of the plan's ranges."""
        size = self.head_size
        return self._start_of(key[size:]) is not None and key[:size] in self._heads

    def _start_of(self, position: bytes) -> bytes | None:
        """Return the start of the range that contains `position`, or None."""
        # A row may have as many entries as the plan has ranges, so each is found by bisection.
        if self._ranges is None:
            spans = [span for group in self.spans for span in group]
            self._heads = frozenset(span.head for span in spans)
            self._ranges = sorted({(span.start, span.end) for span in spans})
        at = bisect.bisect_right(self._ranges, position, key=operator.itemgetter(0)) - 1
        if at < 0 or position >= self._ranges[at][1]:
            return None
        return self._ranges[at][0]

    def rank(self, position: bytes) -> tuple[bytes, bytes]:
        """Return the sort key of `position` in a merge: the bytes after the ignored prefix, then that prefix."""
        if not self.ignored:
            return position, b""
        cut = self.ignored_at(position)
        return position[cut:], position[:cut]

    def ignored_at(self, position: bytes) -> int:
        """Return the length of the prefix of `position` that the merge of the ranges ignores."""
        if not self.ignored:
            return 0
        start = self._start_of(position)
        if start is None:
            # A subquery no longer gives the value at which a cursor stands.
            return self.layout.encoding.leading_size(self.index, position, self.merged)
        return self.ignored[start]

    def within(self, low: bytes, high: bytes) -> QueryPlan:
        """Return a copy that reads only the positions from `low` up to, but not including, `high`.

        If the plan merges its ranges, the bounds apply to the bytes after the prefix that the merge ignores.
        """
        groups, ignored = [], {}
        for group in self.spans:
            kept = []
            for head, start, end in group:
                own = start[: self.ignored.get(start, 0)]
                span = Span(head, max(start, own + low), min(end, own + high))
                if span.start < span.end:
                    kept.append(span)
                    ignored[span.start] = len(own)
            if kept:
                groups.append(kept)
        return dataclasses.replace(self, spans=groups, ignored=ignored if self.ignored else {}, _ranges=None)

    def following(self, position: bytes | None) -> list[list[Span]]:
        """Return the groups of ranges that remain after `position`, in the query's order. None means all ranges."""
        groups = self.spans if position is None else self._after(position)
        if self.ignored and groups and all(span.start in self.points for span in groups[0]):
            # The order of single keys is known before they are read.
            return [[span] for span in sorted(groups[0], key=lambda span: self.rank(span.start), reverse=self.reverse)]
        return groups

    def _after(self, position: bytes) -> list[list[Span]]:
        def is_left(group: list[Span]) -> bool:
            return group[0].start < position if self.reverse else group[0].end > position

        at = 0 if self.ignored else bisect.bisect_left(self.spans, True, key=is_left)
        used, ignored = self.rank(position)
        is_one_row = bool(self.ignored) and self._order_has_key()
        if is_one_row:
            used = self._past_its_row(position)[len(ignored) :]
        reached = []
        for span in self.spans[at] if at < len(self.spans) else ():
            cut = self.ignored.get(span.start, 0)
            # The row at the position may have moved to another range since, and must not come again there.
            rest = self._following(span, cut, used, span.start[:cut] if is_one_row else ignored)
            if rest.start < rest.end and (rest.start == span.start or span.start not in self.points):
                reached.append(rest)
        later = self.spans[at + 1 :]
        return [reached, *later] if reached else later

    def _past_its_row(self, position: bytes) -> bytes:
        """Return the position at which to continue after the index entry at `position`, without repeating its row.

        A unique entry that contains None ends in the row's key, and other unique entries do not. The result skips both
        forms.
        """
        assert self.index is not None
        if not self.index.is_unique or self.layout.schema.is_text:
            return position
        try:
            size = self.layout.encoding.leading_size(self.index, position, len(self.index.parts))
        except RowError:
            # A cursor from another path may lack a part. Its position then has an open end, which is behind both.
            return position
        return position[:size] if self.reverse else position[:size] + b"\xff"

    def _order_has_key(self) -> bool:
        """Return True if the merge sorts by the primary key too, so that equal entries belong to one row."""
        if self.index is None:
            return False
        if not self.index.is_unique:
            return True
        others = set(self.layout.schema.key_fields).difference(self.index.fields[self.merged :])
        return all(self.searches.get(field, FILTER).kind in SINGLE for field in others)

    def _following(self, span: Span, cut: int, used: bytes, ignored: bytes) -> Span:
        own = span.start[:cut]
        if self.reverse:
            return Span(span.head, span.start, min(span.end, own + used + (b"\0" if own < ignored else b"")))
        return Span(span.head, max(span.start, own + used + (b"" if own > ignored else b"\0")), span.end)


def with_fallbacks(plan: QueryPlan | None) -> Iterator[QueryPlan]:
    """Yield `plan` and its chain of fallbacks, which run instead while an index is not built."""
    while plan is not None:
        yield plan
        plan = plan.fallback()


def can_encode(values: Sequence[object]) -> bool:
    """Return True if every value can be encoded in a key."""
    try:
        encode(values)
    except InvalidArgument:
        return False
    return True


class CheapestOf(NamedTuple):
    """A plan race. Each of `options` finds all rows, and running them shows which is the cheapest."""

    options: Sequence[Node]


class UnionOf(NamedTuple):
    """A union. Each row of the result is in exactly one of `arms`."""

    arms: Sequence[Node]


class AfterSubqueries(NamedTuple):
    """A candidate that reads `subqueries` whole, and then plans the rest of the query with their results."""

    subqueries: Sequence[SubqueryUse]
    node_with: Callable[[Results], Node | None]
    """Plans the query with the results. It returns None if a subquery that the plan needs could not be read."""
    preview: Node
    """The result of `node_with` for empty results. It shows the paths before the subqueries are read."""
    is_complete: bool
    """Whether this candidate reads all subqueries that can be read. Once it has, no other one can be cheaper."""


type Node = QueryPlan | CheapestOf | UnionOf | AfterSubqueries


class Tree(NamedTuple):
    """The root of a tree of candidates, and the order in which all its nodes return their rows."""

    root: Node
    order: tuple[Part, ...] | None
    """The fields to order by, before the table's key breaks ties. None: any order."""
    constants: Mapping[str, object]
    """The fields for which the query allows a single value, and these values."""
    breaks_ties: bool = False
    """Whether equal rows must come in key order. That stays true if a write lifts the limit that required it."""


def cheapest_of(options: Sequence[Node]) -> Node:
    """Return a plan race of `options`, or the option itself if there is only one."""
    return options[0] if len(options) == 1 else CheapestOf(options)


def gives_order(node: Node) -> bool:
    """Return True if `node` can give the query's order without a sort in memory."""
    match node:
        case CheapestOf():
            return any(map(gives_order, node.options))
        case UnionOf():
            return all(map(gives_order, node.arms))
        case AfterSubqueries():
            return gives_order(node.preview)
        case QueryPlan():
            return node.sort is None


def described(node: Node, *, is_pending: bool = False) -> str:
    """Describe `node` and its children for `explain`."""
    match node:
        case CheapestOf():
            return "the cheapest of " + _listed(node.options, is_pending)
        case UnionOf():
            return "the union of " + _listed(node.arms, is_pending)
        case AfterSubqueries():
            return described(node.preview, is_pending=True)
        case QueryPlan():
            return node.describe(is_pending=is_pending)


def _listed(nodes: Sequence[Node], is_pending: bool) -> str:
    return " and ".join(f"({described(node, is_pending=is_pending)})" for node in nodes)
