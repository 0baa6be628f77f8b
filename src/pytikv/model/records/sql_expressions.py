"""Recognize the attributes and expressions of SQLAlchemy, which users of SQLModel write by habit. No I/O."""

from typing import Any

from pytikv.introspection.libraries import sql_attribute_name


def sql_advice(value: object) -> str:
    """Return error advice if `value` is a SQLAlchemy expression, such as `User.age + 1`, else an empty string."""
    # A protobuf class that was made from a descriptor has None as its module.
    if not str(type(value).__module__).startswith("sqlalchemy.") or not hasattr(value, "get_children"):
        return ""
    name = _field_in(value) or "name"
    return f"an expression of SQLAlchemy, which tables cannot use: write table.c.{name} for the attribute of the class"


def _field_in(expression: Any) -> str:
    """Return the first field that an expression names, or an empty string."""
    if hasattr(expression, "class_"):
        return str(expression.key)
    if name := sql_attribute_name(expression):
        return str(name)
    return next(filter(None, map(_field_in, expression.get_children())), "")
