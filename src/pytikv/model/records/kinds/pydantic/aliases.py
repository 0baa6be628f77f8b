"""The aliases under which pydantic reads the fields of a class."""

from collections.abc import Iterator
from typing import Any

from pytikv.introspection.libraries import is_model, is_pydantic_dataclass, pydantic_fields
from pytikv.model.records.hints import class_of, member_hints, per_class, reachable


def validation_aliases(model: Any) -> Iterator[tuple[str, Any]]:
    """Yield `(field, alias)` for a pydantic model. An alias is a string, an `AliasPath` or None."""
    for name, info in pydantic_fields(model).items():
        for alias in getattr(info.validation_alias, "choices", [info.validation_alias]):
            yield name, alias


def input_names(model: Any) -> dict[str, str]:
    """Map each input key that a pydantic class reads to its field. The first key of an `AliasPath` maps to ""."""
    starts = {alias.path[0]: "" for _, alias in validation_aliases(model) if hasattr(alias, "path")}
    aliases = {alias: name for name, alias in validation_aliases(model) if isinstance(alias, str) and alias != name}
    return starts | {name: name for name in pydantic_fields(model)} | aliases


@per_class
def accepts_aliases(cls: Any) -> bool:
    """Return True if aliases are unambiguous in `cls` and its nested models: none is another field's name."""
    for model in filter(is_model, map(class_of, reachable(cls))):
        for name, alias in validation_aliases(model):
            first = getattr(alias, "path", [alias])[0]
            if first in member_hints(model) and alias != name:
                return False
    return True


def dataclass_aliases(cls: Any) -> dict[str, str]:
    """Map the aliases of a pydantic dataclass to its field names, which are all that its decoder knows."""
    if not is_pydantic_dataclass(cls):
        return {}
    return {alias: name for alias, name in input_names(cls).items() if name and alias not in pydantic_fields(cls)}
