"""Find and remove the extra fields of the pydantic models within a record. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from pytikv.introspection.libraries import pydantic_extras
from pytikv.model.records.dropped_keys import records_and_maps
from pytikv.model.records.hints import is_model, per_class, reachable


@per_class
def may_have_extras(cls: type) -> bool:
    """Tell whether a class, or a model within it, allows extra fields."""
    return any(is_model(arm) and arm.model_config.get("extra") == "allow" for arm in reachable(cls))


def extra_names(record: object) -> set[tuple[int, str]]:
    """Return the name of each extra field, with the position of its model among those of the record."""
    return {(at, name) for at, model in enumerate(_models(record)) for name in pydantic_extras(model) or ()}


def remove_extras(record: object, own: Collection[str], nested: Mapping[str, Collection[str]]) -> None:
    """Remove from a record its extra fields `own`, and those that `nested` has for the name of a class."""
    for model in _models(record):
        extras = pydantic_extras(model) or {}
        for name in own if model is record else nested.get(type(model).__name__, ()):
            extras.pop(name, None)


def _models(record: object) -> Iterator[Any]:
    return (one for one in records_and_maps(record) if is_model(type(one)))
