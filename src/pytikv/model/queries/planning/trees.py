"""The ways in which a query may find its rows, as a tree whose leaves are plans. No I/O.

    Trial                       select((c.owner == 7) | (c.editor == 7), status="open")
      Plan  index 'status'
      Union
        Plan  index 'owner'
        Plan  index 'editor', without the rows of owner 7

`running.building` makes a step of each node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, TypeAlias

from pytikv.model.queries.language.subqueries import Results, Use
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.storage.table_schema import Part


class Trial(NamedTuple):
    """Each option gives all rows, and the cheapest one is found by running them."""

    options: Sequence[Node]


class Union(NamedTuple):
    """Each row is in exactly one arm."""

    arms: Sequence[Node]


class AfterSubqueries(NamedTuple):
    """Read some subqueries whole, and plan the rest with their results."""

    subqueries: Sequence[Use]
    node_with: Callable[[Results], Node]
    preview: Node
    """The result of `node_with` for empty results. It shows the paths before the subqueries are read."""
    is_complete: bool
    """Whether `subqueries` has all that can be read. Once they are read, no other option can be cheaper."""


Node: TypeAlias = Plan | Trial | Union | AfterSubqueries


class Tree(NamedTuple):
    """A node, and the order in which all of its parts return their rows."""

    root: Node
    order: tuple[Part, ...] | None
    """The fields to order by, before the table's key breaks ties. None: any order."""
    constants: Mapping[str, object]
    """The fields for which the query allows a single value, and these values."""


def trial_of(options: Sequence[Node]) -> Node:
    """Return a trial of some options, or the only one."""
    return options[0] if len(options) == 1 else Trial(options)


def gives_order(node: Node) -> bool:
    """Tell whether a node can give the query's order without sorting."""
    match node:
        case Trial():
            return any(map(gives_order, node.options))
        case Union():
            return all(map(gives_order, node.arms))
        case AfterSubqueries():
            return gives_order(node.preview)
        case Plan():
            return node.sort is None


def described(node: Node, *, is_pending: bool = False) -> str:
    """Describe what a node reads, for people."""
    match node:
        case Trial():
            return "the cheapest of " + _listed(node.options, is_pending)
        case Union():
            return "the union of " + _listed(node.arms, is_pending)
        case AfterSubqueries():
            return described(node.preview, is_pending=True)
        case Plan():
            return node.describe(is_pending=is_pending)


def _listed(nodes: Sequence[Node], is_pending: bool) -> str:
    return " and ".join(f"({described(node, is_pending=is_pending)})" for node in nodes)
