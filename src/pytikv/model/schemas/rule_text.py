"""Write keys, indexes, conditions and references as Python, for migration files and messages. No I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from pytikv.model.expressions.nodes import Expression
from pytikv.model.records.terms import Term
from pytikv.model.schemas.schema import Reference
from pytikv.model.schemas.source import QUOTED, Source, call, is_plain_name, literal, with_double_quotes
from pytikv.model.storage.table_schema import IndexSchema, Part, index_name

_MODULE: Final = r"(?<![\w.])(?:datetime\.timezone\.utc|(?:datetime|decimal|uuid)\.)"


def expression_source(expression: Expression | Term) -> str:
    """Return an expression over `c`, with its constants as `source.literal` writes them."""

    def replace(match: re.Match[str]) -> str:
        if match[0].endswith(("'", '"')):
            return with_double_quotes(match[0])
        return "UTC" if match[0].endswith("utc") else ""

    spelled = _spelled(expression) if isinstance(expression, Term) else expression.with_terms(_spelled)
    return re.sub(f"{QUOTED}|{_MODULE}", replace, repr(spelled))


class _TermInBrackets(Term):
    """A term whose field cannot follow a dot."""

    __slots__ = ()

    def __repr__(self) -> str:
        return self._spelled(f"c[{self.field!r}]", repr)


def _spelled(term: Term) -> Term:
    if is_plain_name(term.field) and not term.field.startswith(("__", "_Columns__")):
        return term
    return _TermInBrackets(term.field, term.members, term.functions)


def _part_source(part: Part) -> Source:
    term = Term.parse(part.field)
    source = literal(part.field) if term.is_field else expression_source(term)
    return call("Desc", source) if part.is_descending else source


def key_source(parts: Sequence[Part]) -> Source:
    """Return one part, or a tuple of several."""
    if len(parts) == 1:
        return _part_source(parts[0])
    return call("", *map(_part_source, parts))


def index_arguments(index: IndexSchema) -> tuple[list[Source], dict[str, Source]]:
    """Return the arguments of `Index`, other than `unique`."""
    options: dict[str, Source] = {}
    if index.covering:
        options["covering"] = literal(list(index.covering))
    if index.condition is not None:
        options["where"] = expression_source(index.condition)
    if index.each is not None:
        options["each"] = _part_source(Part(index.each))
    if index.name != index_name(index.fields):
        options["name"] = literal(index.name)
    return list(map(_part_source, index.parts)), options


def names_source(fields: Sequence[str]) -> Source:
    """Return one name, or a tuple of several."""
    return key_source(list(map(Part, fields)))


def reference_arguments(ref: Reference) -> tuple[list[Source], dict[str, Source]]:
    """Return the arguments of a file's `Reference`."""
    changed = [name for name, default in ref._field_defaults.items() if getattr(ref, name) != default]
    return [names_source(ref.fields), literal(ref.parent)], {name: literal(getattr(ref, name)) for name in changed}
