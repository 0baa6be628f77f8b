"""The indexes and checks of a schema: the fields that they read, and the stored form of an index. No I/O."""

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

from pytikv.model.expressions.evaluation import holds_without_none
from pytikv.model.expressions.expression_json import from_json, to_json
from pytikv.model.expressions.nodes import Expression
from pytikv.model.records.terms import Term
from pytikv.model.schema.definition.stored_description import part_texts, parts_of, without_empty
from pytikv.model.storage.table_schema import IndexSchema

Path = tuple[str, ...]
"""The name of a field, followed by the names of nested fields or dict keys."""


def paths(expression: Expression) -> list[Path]:
    """Return the paths of the fields that `expression` reads."""
    return sorted(term.path for term in expression.terms)


def part_paths(index: IndexSchema) -> list[Path]:
    """Return the paths of the fields from which the keys of `index` are computed."""
    return [Term.parse(text).path for text in index.fields]


def index_paths(index: IndexSchema) -> list[Path]:
    """Return the paths of all fields that `index` reads: in its keys, its covered fields and its condition."""
    found = [*part_paths(index), *((field,) for field in index.covering)]
    if index.condition is not None:
        found += paths(index.condition)
    return found


def moved(term: Term, rename: Callable[[Path], Path]) -> Term:
    """Return `term` with `rename` applied to its path."""
    path = rename(term.path)
    return Term(path[0], path[1:], term.functions)


def is_plain(index: IndexSchema) -> bool:
    """Return True if an index has exactly one entry for each row."""
    return index.where is None and index.each is None


def finds_children(index: IndexSchema, fields: tuple[str, ...]) -> bool:
    """Return True if `index` begins with the foreign key `fields`, and has an entry for each row with a parent."""
    if index.fields[: len(fields)] != fields or index.each is not None:
        return False
    return index.where is None or (index.condition is not None and holds_without_none(index.condition, fields))


def same_index(index: IndexSchema, others: Mapping[str, IndexSchema]) -> str:
    """Return the name of the index in `others` that has the same definition as `index`, or ""."""
    # A step adds an index at the end, and an equal one before it may be about to be dropped.
    wanted = _entries(index)
    names = [name for name, other in others.items() if _entries(other) == wanted]
    return names[-1] if names else ""


def _entries(index: IndexSchema) -> IndexSchema:
    return dataclasses.replace(index, name="", covering=tuple(sorted(index.covering)))


def index_json(index: IndexSchema) -> dict[str, Any]:
    """Return the JSON object that represents `index` in a stored schema."""
    form = {"fields": part_texts(index.parts), "unique": index.is_unique, "covers": index.covering, "each": index.each}
    return without_empty({**form, "where": index.condition and to_json(index.condition)})


def index_of_json(name: str, form: Any) -> IndexSchema:
    """Return the index for a JSON object that `index_json` has produced."""
    where = from_json(form["where"]) if "where" in form else None
    covering = tuple(form.get("covers", ()))
    return IndexSchema(name, parts_of(form["fields"]), bool(form.get("unique")), covering, where, form.get("each"))
