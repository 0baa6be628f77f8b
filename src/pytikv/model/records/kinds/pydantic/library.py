"""The answers of pydantic to code that walks through nested classes.

`values` and `dataclasses` need msgspec, which is optional, so they are imported on first use.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from pytikv.introspection.libraries import (
    PYDANTIC_COMPLETE,
    PYDANTIC_EXTRAS,
    PYDANTIC_PRIVATE,
    is_model,
    is_pydantic_dataclass,
    is_root_model,
    pydantic_decorators,
)
from pytikv.model.records.hints import per_class
from pytikv.model.records.kinds.pydantic.aliases import input_names, validation_aliases
from pytikv.model.records.kinds.pydantic.schemas import code_gets_field, may_leave_type
from pytikv.model.records.kinds.views import Annotations
from pytikv.model.records.libraries import Convert, Library, RecordForm


class _Types(Annotations):
    """Classes that have a core schema but no validated fields, such as `SecretStr`."""

    def reader(self, hint: Any, to_plain: Convert, *, is_stored: bool, is_json: bool) -> Convert:
        from pytikv.model.records.kinds.pydantic.values import pydantic_reader

        return pydantic_reader(to_plain, hint, is_stored, is_json=is_json)

    def may_leave_type(self, cls: Any, field: str) -> bool:
        return may_leave_type(cls, field)


class _Validated(_Types):
    """What models and pydantic's dataclasses share."""

    def input_names(self, cls: Any) -> Mapping[str, str]:
        return input_names(cls)

    def input_hints(self, cls: Any, members: Mapping[str, Any], name: str) -> Sequence[Any]:
        field = input_names(cls).get(name)
        if field is None:
            # `model_dump` writes computed fields too, and dropping them loses nothing.
            return [Any] if name in pydantic_decorators(cls).computed_fields else []
        if field not in members or code_gets_field(cls, field):
            return [Any]
        return [members[field]]


class _Dataclasses(_Validated):
    """pydantic's dataclasses, which msgspec takes for standard ones."""

    def validator(self) -> Convert:
        from pytikv.model.records.kinds.pydantic.dataclasses import with_validated

        return with_validated

    def restorer(self, cls: Any) -> Convert:
        from pytikv.model.records.kinds.pydantic.dataclasses import builder_of

        return lambda values: builder_of(cls).restore(values)

    def unread_names(self, cls: Any) -> Collection[str]:
        return input_names(cls)


class _Models(_Validated):
    """Models, which includes those of SQLModel."""

    lists_fields = True
    has_form = True
    hidden_members = (PYDANTIC_EXTRAS, PYDANTIC_PRIVATE)

    def member_hints(self, cls: Any) -> dict[str, Any]:
        return {name: info.annotation for name, info in cls.model_fields.items()}

    def aliases(self, cls: Any) -> dict[str, str]:
        return {alias: name for name, alias in validation_aliases(cls) if isinstance(alias, str) and alias != name}

    def form(self, cls: Any, is_nested: bool, to_plain: Convert) -> RecordForm:
        return _form(cls, is_nested, to_plain)

    def fixed_fields(self, cls: Any, to_plain: Convert) -> Mapping[str, Any] | None:
        form = _form(cls, True, to_plain)
        if self.is_root or cls.model_config.get("extra") == "allow" or form.encoded or form.may_reshape:
            return None
        return {name: info.metadata for name, info in cls.model_fields.items()}


class _RootModels(_Models):
    is_root = True


@per_class
def _form(cls: Any, is_nested: bool, to_plain: Convert) -> RecordForm:
    from pytikv.model.records.kinds.pydantic.values import cached_form

    return cached_form(cls, is_nested, to_plain)


_TYPES: Final = _Types()
_DATACLASSES: Final = _Dataclasses()
_MODELS: Final = _Models()
_ROOT_MODELS: Final = _RootModels()


def _find(cls: Any) -> Library:
    if is_model(cls):
        return _ROOT_MODELS if is_root_model(cls) else _MODELS
    return _DATACLASSES if is_pydantic_dataclass(cls) else _TYPES


FINDERS: Final[dict[str, Callable[[Any], Library | None]]] = {
    PYDANTIC_COMPLETE: _find,
    "__get_pydantic_core_schema__": _find,
}
