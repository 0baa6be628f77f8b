"""Find out from pydantic's core schema how each field of a model is validated and serialized. No I/O.

The core schema is the one place that has all of it, whether it comes from a decorator, an annotation or a class.
Source: `pydantic_core.core_schema`.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from pytikv.introspection.libraries import (
    has_pydantic_init,
    has_pydantic_schema,
    is_model,
    is_pydantic_complete,
    pydantic_config,
    pydantic_decorators,
    pydantic_schema,
)

Schema = Any
"""A core schema of pydantic: a dict whose members depend on its `type`."""

_SKIPPED: Final = frozenset(("metadata", "default", "serialization", "strict_schema", "python_schema", "expected"))
_INSTANCES: Final = {"callable": "Callable", "generator": "Iterable", "is-subclass": "type", "is-instance": ""}


class Traits(NamedTuple):
    """How pydantic validates and serializes one field.

    Attributes:
        has_validator: The application has its own validator for the field.
        has_serializer: The application has its own serializer for the field, and not only for JSON.
        is_encoded: Validation may need the serialized form of the value, as with `Json` or `Base64Bytes`.
        foreign_class: The name of a class that pydantic accepts only as an instance, and so cannot decode.
    """

    has_validator: bool = False
    has_serializer: bool = False
    is_encoded: bool = False
    foreign_class: str = ""


def field_schemas(cls: Any) -> dict[str, Schema]:
    """Return a self-contained core schema for each field of a model or a pydantic dataclass."""
    if not is_pydantic_complete(cls):
        return {}
    schema: Schema = pydantic_schema(cls)
    definitions = schema.get("definitions", [])
    while schema["type"] not in ("model-fields", "dataclass-args") and not schema.get("root_model"):
        if schema["type"] == "definition-ref":
            schema = next(one for one in definitions if one["ref"] == schema["schema_ref"])
        elif "schema" in schema:
            schema = schema["schema"]
        else:
            return {}  # the class defines its own schema
    fields = schema.get("fields", {"root": schema})
    if isinstance(fields, list):
        fields = {field["name"]: field for field in fields}
    return {
        name: {"type": "definitions", "schema": field["schema"], "definitions": definitions}
        for name, field in fields.items()
    }


def traits_of(schema: Schema) -> Traits:
    """Return how pydantic validates and serializes the field with the core schema `schema`."""
    definitions = {one["ref"]: one for one in schema["definitions"]}
    nodes = list(_nodes(schema["schema"], definitions))

    # pydantic implements some of its own types with functions, so only those of other code count.
    has_validator = any(_is_own(node["function"]["function"]) for node in nodes if node["type"].startswith("function"))
    serializers = [node["serialization"] for node in nodes if "serialization" in node]
    own = [one for one in serializers if one["type"] in ("to-string", "format") or _is_own(one.get("function"))]
    # A serializer function decides what is stored, unless it is only for JSON.
    has_serializer = any("function" in one and not one.get("when_used", "").startswith("json") for one in own)

    # `Json` and the base64 types decode their input. A validator may likewise expect what a serializer has produced.
    is_json = any(node["type"] == "json" for node in nodes)
    is_base64 = any(getattr(one.get("function"), "__qualname__", "").startswith("Encoded") for one in serializers)
    is_encoded = is_json or is_base64 or has_serializer or (has_validator and bool(own))

    # pydantic cannot build a class that it checks only with `isinstance`. For a subclass of str, a reviver does that.
    instances = [node for node in nodes if node["type"] in _INSTANCES and not _is_text(node)]
    foreign = [_INSTANCES[node["type"]] or node["cls"].__name__ for node in instances]
    return Traits(has_validator, has_serializer, is_encoded, next(iter(foreign), ""))


def gets_input(node: Schema) -> bool:
    """Return True if application code receives the input of the schema `node` before pydantic validates it."""
    if node.get("custom_init"):
        # The constructor of SQLModel hands its arguments on.
        return not node["cls"].__init__.__module__.startswith("sqlmodel.")
    return node["type"] != "function-after" and _is_own_validator(node)


def gets_result(node: Schema) -> bool:
    """Return True if application code receives the validated result of `node`, and so may replace parts of it."""
    return bool(node.get("post_init")) or (node["type"] == "function-after" and _is_own_validator(node))


def code_gets_record(cls: Any) -> bool:
    """Return True if a class has a validator or a constructor that gets its whole input before pydantic does."""
    own = pydantic_decorators(cls)
    if own is None:
        return False
    if has_pydantic_init(cls) and gets_input({"custom_init": True, "cls": cls}):
        return True
    return any(one.info.mode != "after" for one in (*own.model_validators.values(), *own.root_validators.values()))


def code_gets_field(cls: Any, field: str) -> bool:
    """Return True if a validator gets the input of a field, or a part of it, before pydantic does."""
    if not has_pydantic_schema(cls) or (schema := field_schemas(cls).get(field)) is None:
        return False
    return any(map(gets_input, _nodes(schema["schema"], {one["ref"]: one for one in schema["definitions"]})))


def parses_json(cls: Any, field: str) -> bool:
    """Return True if a field has the type `Json`, whose input is a string with the value."""
    return any(node["type"] == "json" for node in nodes_of(field_schemas(cls).get(field)))


def may_leave_type(cls: Any, field: str) -> bool:
    """Return True if a validator or a setting of pydantic may give a field values that its type does not describe."""
    if not has_pydantic_schema(cls):
        return False
    settings = settings_of(cls) or {}
    if settings.get("use_enum_values") or settings.get("extra") == "allow":
        return True
    schema = field_schemas(cls).get(field)
    if schema is None:
        return False
    return any(map(_is_own_validator, _nodes(schema["schema"], {one["ref"]: one for one in schema["definitions"]})))


def settings_of(cls: Any) -> dict[str, object] | None:
    """Return the pydantic config of a model, dataclass or typed dict, or None if it inherits the enclosing one."""
    # A class of another library may have a field that is called `model_config`.
    return cls.model_config if is_model(cls) else pydantic_config(cls)


def _is_own_validator(node: Schema) -> bool:
    if not node["type"].startswith("function"):
        return False
    function = node["function"]["function"]
    # The `model_validate` of another class is written in pydantic, but reads the keys of that class.
    if getattr(function, "__name__", "") in ("model_validate", "validate_python"):
        return True
    # pydantic wraps the validators that are written for its version 1.
    return _is_own(function) or str(getattr(function, "__module__", "")).endswith("_decorators_v1")


def has_strict_part(cls: Any) -> bool:
    """Return True if a model, or any type within it, may be strict."""
    if not is_pydantic_complete(cls):
        return True
    nodes = nodes_of(pydantic_schema(cls))
    return any(node.get("strict") or node.get("config", {}).get("strict") for node in nodes)


def nodes_of(part: Any) -> Iterator[Schema]:
    """Yield all schemas within a core schema, at any depth."""
    if isinstance(part, (list, tuple)):
        for one in part:
            yield from nodes_of(one)
    elif isinstance(part, dict) and isinstance(part.get("type"), str):
        yield part
        yield from nodes_of([one for key, one in part.items() if key not in _SKIPPED and key != "computed_fields"])
    elif isinstance(part, dict):
        # This is a map of fields or of choices.
        yield from nodes_of(list(part.values()))


def _is_text(node: Schema) -> bool:
    """Return True if the core schema `node` requires an instance of a subclass of str."""
    return node["type"] == "is-instance" and isinstance(node["cls"], type) and issubclass(node["cls"], str)


def _is_own(function: Any) -> bool:
    """Return True if `function` belongs to the application or another library, rather than to pydantic."""
    module = getattr(getattr(function, "func", function), "__module__", None) or ""
    return function is not None and module.partition(".")[0] not in ("pydantic", "pydantic_core")


def _nodes(part: Any, definitions: dict[str, Schema]) -> Iterator[Schema]:
    """Yield the core schemas nested in `part`, without descending into the fields of nested models."""
    if isinstance(part, (list, tuple)):
        for one in part:
            yield from _nodes(one, definitions)
    elif isinstance(part, dict):
        is_schema = isinstance(part.get("type"), str)  # otherwise a map of fields or choices
        if is_schema:
            yield part
            if part["type"] == "definition-ref":
                yield from _nodes(definitions.pop(part["schema_ref"], None), definitions)
        if part.get("type") != "model":
            yield from _nodes([one for key, one in part.items() if not (is_schema and key in _SKIPPED)], definitions)
