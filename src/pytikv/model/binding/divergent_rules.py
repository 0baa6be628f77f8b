"""Find the divergent indexes and checks of a schema, which `queries.language.rules` defines. No I/O."""

from __future__ import annotations

from collections.abc import Container

from pytikv.model.binding.message_classes import message_of
from pytikv.model.queries.language.rules import divergence
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.wire_types import PROTOBUF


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
