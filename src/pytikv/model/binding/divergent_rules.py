"""Find the divergent rules of a schema, and pair them with declared ones; see `queries.language.rules`. No I/O."""

import dataclasses
import functools
from collections.abc import Collection, Container

from pytikv.model.binding.message_classes import message_of
from pytikv.model.expressions.nodes import Expression
from pytikv.model.queries.language.rules import divergence, rounded, rounded_index
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.fit import in_names_of, stored_path
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.wire_types import PROTOBUF
from pytikv.model.storage.table_schema import IndexSchema


def divergent_rules(schema: StoredSchema) -> dict[tuple[str, str], str]:
    """Describe each divergent rule, by its kind and name, such as `("check", "few")`."""
    if schema.codec != PROTOBUF:
        return {}
    records, _ = message_of(schema, schema.fields)
    reasons = {("index", name): divergence(index, records) for name, index in schema.indexes.items()}
    reasons |= {("check", name): divergence(check, records) for name, check in schema.checks.items()}
    return {
        (kind, name): f"the {kind} {name!r} does not work as it is written: {reason}"
        for (kind, name), reason in reasons.items()
        if reason
    }


def refuse_divergent(schema: StoredSchema, new: Container[tuple[str, str]] | None = None) -> None:
    """Raise SchemaError if one of the `new` rules of `schema` is divergent. By default, all are new."""
    for rule, text in divergent_rules(schema).items():
        if new is None or rule in new:
            raise schema.error(text)


def with_rounded_constants(schema: StoredSchema) -> StoredSchema:
    """Return `schema` with the constants of its rules rounded, as a declaration has them."""
    if schema.codec != PROTOBUF:
        return schema
    records, _ = message_of(schema, schema.fields)
    indexes = {name: rounded_index(index, records) for name, index in schema.indexes.items()}
    checks = {name: rounded(check, records) for name, check in schema.checks.items()}
    return schema.replace(indexes=indexes, checks=checks)


def with_stored_constants(declared: StoredSchema, stored: StoredSchema) -> StoredSchema:
    """Return `declared` with the unrounded constants of each rule that `stored` has only in that form.

    pytikv 0.7 has stored such rules for the same declaration. They keep their meaning until a migration replaces them.
    """
    if stored.codec != PROTOBUF:
        return declared
    known_checks = (*stored.checks.values(), *stored.announced.checks, *stored.dropped_checks)
    checks = {name: _as_stored(check, known_checks, declared, stored) for name, check in declared.checks.items()}

    indexes = dict(declared.indexes)
    for name, in_stored_names in in_names_of(declared, stored).indexes.items():
        if (condition := indexes[name].condition) is not None:
            where = _as_stored(condition, _conditions_of(in_stored_names, stored), declared, stored)
            indexes[name] = dataclasses.replace(indexes[name], where=where)
    return declared.replace(indexes=indexes, checks=checks)


def _conditions_of(index: IndexSchema, stored: StoredSchema) -> list[Expression]:
    """Return the conditions of the stored indexes that differ from `index` in nothing else."""
    return [
        other.condition
        for other in stored.indexes.values()
        if other.condition and rules.same_index(dataclasses.replace(index, where=other.where), stored.indexes)
    ]


def _as_stored(
    condition: Expression, known: Collection[Expression], declared: StoredSchema, stored: StoredSchema
) -> Expression:
    """Return the `known` condition that rounds to `condition`, in the names of `declared`, or else `condition`."""
    moved = functools.partial(rules.moved, rename=functools.partial(stored_path, declared, stored))
    wanted = condition.with_terms(moved)
    if wanted in known:
        return condition
    records, _ = message_of(stored, stored.fields)
    declared_terms = {moved(term): term for term in condition.terms}
    for other in known:
        if other.terms == wanted.terms and rounded(other, records) == wanted:
            return other.with_terms(declared_terms.__getitem__)
    return condition
