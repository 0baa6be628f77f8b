"""Descriptions that are written down directly, for quick tests of the code that compares them."""

from pytikv.model.schema.definition.description import Description, FieldDescription, IndexDescription
from pytikv.model.schema.definition.stored_description import object_schema, parts_of

INT, FLOAT, TEXT, NULL = ({"type": name} for name in ("integer", "number", "string", "null"))
BYTES = {"type": "string", "contentEncoding": "base64"}


def field(name, schema=INT, *default, stored=None, **options):
    return FieldDescription(name, stored or name, schema, default=default, **options)


def required(name, schema=INT, **options):
    return field(name, schema, is_required=True, **options)


def described(*fields, **options):
    by_name = {one.name: one for one in (required("id"), *fields)}
    return Description(name="t", key=parts_of(["id"]), fields=by_name, **options)


def indexes(**fields):
    return {name: IndexDescription(name, parts_of(parts.split())) for name, parts in fields.items()}


def either(*arms):
    return {"anyOf": list(arms)}


def many(items):
    return {"type": "array", "items": items}


def choice(**members):
    return {"enum": list(dict.fromkeys(members.values())), "x-members": members}


def ref(name):
    return {"$ref": f"#/$defs/{name}"}


def record(*fields, tag=None, extras=None):
    tags = [] if tag is None else [required("kind", {"enum": [tag]})]
    words = {} if extras is None else {"additionalProperties": extras}
    return object_schema([*tags, *fields]) | words


def nested(*fields, extras=None, **options):
    """Describe a table whose field `home` is a record with these fields."""
    return described(required("home", ref("Home")), definitions={"Home": record(*fields, extras=extras)}, **options)


def union_of(**records):
    """Describe a table whose field `pet` is one of some records."""
    arms = [ref(name) | {"x-rank": at} for at, name in enumerate(records)]
    return described(required("pet", either(*arms)), definitions=records)
