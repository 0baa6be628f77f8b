"""What the choice of a key or index takes and gives: a query without its values, and its access path."""

from __future__ import annotations

import dataclasses
from typing import NamedTuple

from pytikv.model.queries.language.query import Query, Rules
from pytikv.model.queries.planning.density import Density
from pytikv.model.queries.planning.searches import Kind
from pytikv.model.storage.table_schema import IndexSchema, Part


class Shape(NamedTuple):
    """A query without its values. `named` is the index that it must use, `left_out` those that it must not."""

    kinds: tuple[tuple[str, Kind], ...]
    order: tuple[Part, ...] = ()
    named: str | None = None
    scan: bool = False
    left_out: frozenset[str] = frozenset()
    may_be_none: frozenset[str] = frozenset()
    """With text keys: the fields in which a row of the result may have None. Such a row has no entry."""
    rules: Rules = Query().rules
    breaks_ties: bool = False
    may_sort: bool = False
    has_function: bool = False
    """Whether a `Select` filters by a function."""
    anchor: tuple[str, ...] = ()
    fields: tuple[str, ...] | None = None
    """The fields that a `Select` returns. Like the next three, only `rivals` reads it."""
    has_limit: bool = False
    long_lists: frozenset[str] = frozenset()
    """The fields with more values than a first page has keys."""
    one_of: frozenset[str] = frozenset()
    """For an arm of a union: fields of which a path must search at least one."""


class Ties(NamedTuple):
    """How to put ties in the order of their keys, if a path does not give them so; see `ties`."""

    parts: int
    """Number of leading parts of a stored key after which nothing affects the query's order."""
    reverse: bool
    """Whether the order of the keys is that of the remaining bytes from their end."""


@dataclasses.dataclass(frozen=True, slots=True)
class AccessPath:
    """The key (`index` is None) or an index, and how a query uses it."""

    index: IndexSchema | None
    parts: tuple[Part, ...]
    served: int
    """Number of leading parts whose conditions the path uses."""
    ends_in_range: bool
    is_backward: bool = False
    """Whether the path gives the query's order when it is read from its end."""
    merged: int = 0
    """Number of leading parts that the order ignores. The ranges of their values must be merged."""
    ties: Ties | None = None
    needs_sort: bool = False
    """Whether the path does not give the order at all."""
    has_rivals: bool = False
    """Whether another path may be cheaper."""
    density: Density = dataclasses.field(default_factory=Density, compare=False, repr=False)

    @property
    def finds_single_keys(self) -> bool:
        """Whether the query has values for all parts of the key or of a unique index."""
        is_unique = self.index is None or self.index.is_unique
        return is_unique and self.served == len(self.parts) and not self.ends_in_range
