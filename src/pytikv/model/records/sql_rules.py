"""Extracts the SQL constraints and column behaviour that a SQLModel or SQLAlchemy class declares, as *rules*.

Neither library is imported. A class without their attributes, such as an ordinary pydantic model, has no rules. An
unknown constraint, option or column type becomes a rule of the kind "other", which no table enforces.
"""

import decimal
import enum
from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

from pytikv._support.dates import datetime
from pytikv.introspection.libraries import is_check_of_sql_type, pydantic_fields, sql_variants
from pytikv.model.records.hints import arms_but_none, choices_of, class_of, is_a, notes_of, stored_value

Kind = Literal[
    "primary_key",
    "unique",
    "foreign_key",
    "not_null",
    "onupdate",
    "default",
    "version",
    "check",
    "relationship",
    "other",
]

_BY_KEYWORD: Final[Mapping[str, Kind]] = {
    "onupdate": "onupdate",
    "server_onupdate": "onupdate",
    "server_default": "default",
    "default": "default",
}
_HARMLESS_OPTIONS: Final = frozenset({"using", "include", "with", "ops", "concurrently", "tablespace", "clustered"})
"""The options of a constraint or a unique index, without their dialect, that only affect storage."""
_EVENTS: Final = tuple(f"{when}_{write}" for when in ("before", "after") for write in ("insert", "update", "delete"))


class Rule(NamedTuple):
    """One SQL constraint or column behaviour that a class declares for `fields`."""

    kind: Kind
    fields: tuple[str, ...]
    detail: str = ""
    """The parent of a foreign key, the keyword of a column, the text of a check, or the name of an index.

    For the kind "other", which no table can enforce, it describes the rule and what to write instead.
    """
    on_delete: str = ""
    """The action of a foreign key, in the words of SQL."""
    is_partial: bool = False
    """Whether a unique index has a condition."""
    is_computed: bool = False
    """Whether a unique index has an expression."""
    targets: tuple[str, ...] = ()
    """The columns of the parent that a foreign key refers to."""
    name: str = ""
    """The name of a check, if it has one."""


def sql_rules(cls: Any) -> list[Rule]:
    """Return the SQL constraints and column behaviour that `cls` declares, sorted."""
    rules = [Rule("relationship", (name,)) for name in getattr(cls, "__sqlmodel_relationships__", ())]
    if hasattr(getattr(cls, "__table__", None), "constraints") and hasattr(cls, "__mapper__"):
        rules += _of_table(cls)
    else:
        for name, info in pydantic_fields(cls).items():
            rules += _of_field(cls, name, info)
        # The primary keys of several fields are one rule.
        key = tuple(dict.fromkeys(rule.fields[0] for rule in rules if rule.kind == "primary_key"))
        rules = [rule._replace(fields=key) if rule.kind == "primary_key" else rule for rule in rules]
    return sorted(set(rules))


def sql_names(cls: Any) -> tuple[list[str], dict[str, str]]:
    """Return the SQL table names of `cls`, and a map from columns to fields. Both are empty without `table=True`."""
    if not hasattr(cls, "__mapper__"):
        return [], {}
    mapper = cls.__mapper__
    return [table.fullname for table in mapper.tables], {column.key: name for name, column in mapper.columns.items()}


def _of_table(cls: Any) -> Iterator[Rule]:
    table, mapper, names = cls.__table__, cls.__mapper__, sql_names(cls)[1]

    def fields_of(columns: Any) -> tuple[str, ...]:
        keys: list[str] = [column.key for column in columns]
        return tuple(names.get(key, key) for key in keys)

    for constraint in table.constraints:
        yield from _of_constraint(constraint, fields_of(constraint.columns))
    for index in table.indexes:
        if index.unique:
            yield _of_index(index, fields_of(index.columns))
    for holder in (*table.constraints, *(index for index in table.indexes if index.unique)):
        yield from _of_options(holder, fields_of(holder.columns))
    for column in table.columns:
        yield from _of_column(cls, fields_of([column])[0], column)
    if mapper.version_id_col is not None:
        yield Rule("version", fields_of([mapper.version_id_col]))
    for event in _EVENTS:
        if getattr(mapper.dispatch, event):
            yield Rule("other", (), f"the listener of {event}: remove it, and call its code where you write")


def _of_column(cls: Any, name: str, column: Any) -> Iterator[Rule]:
    yield from _of_type(cls, name, column.type)
    # A column of JSON stores None as a value.
    if not column.nullable and not getattr(column.type, "should_evaluate_none", False):
        yield Rule("not_null", (name,))
    if column.computed is not None:
        yield from _of_constraint(column.computed, (name,))
    else:
        yield from _of_keywords((name,), {keyword: getattr(column, keyword) for keyword in _BY_KEYWORD})
    for constraint in column.constraints:
        yield from _of_constraint(constraint, (name,))


def _of_type(cls: Any, name: str, column_type: Any) -> Iterator[Rule]:
    if (info := pydantic_fields(cls).get(name)) is not None:
        for remedy in type_remedies(column_type, Declared(name, info.annotation, tuple(info.metadata))):
            yield Rule("other", (name,), remedy)


def _of_constraint(constraint: Any, fields: tuple[str, ...]) -> Iterator[Rule]:
    """Yield the rule of a constraint, or of another argument of a column."""
    kinds = class_names(constraint)
    if "PrimaryKeyConstraint" in kinds:
        if fields:
            yield Rule("primary_key", fields)
    elif "UniqueConstraint" in kinds:
        yield Rule("unique", fields)
    elif "ForeignKeyConstraint" in kinds:
        yield _foreign_key(fields, [key.target_fullname for key in constraint.elements], constraint.ondelete)
    elif "ForeignKey" in kinds:
        yield _foreign_key(fields, [constraint.target_fullname], constraint.ondelete)
    elif "CheckConstraint" in kinds:
        # The check that belongs to a type, such as an enumeration, is judged with that type.
        if not is_check_of_sql_type(constraint):
            yield Rule("check", fields, str(constraint.sqltext), name=str(constraint.name or ""))
    elif "Computed" in kinds:
        yield Rule("other", fields, f"the computed column {fields[0]!r}: replace it with a property")
    elif kinds & {"Identity", "DefaultGenerator", "FetchedValue"}:
        yield Rule("default", fields, type(constraint).__name__)
    else:
        text = f"the {type(constraint).__name__} on {list(fields)}: remove it, and check it in a transaction"
        yield Rule("other", fields, text)


def _of_options(holder: Any, fields: tuple[str, ...]) -> Iterator[Rule]:
    """Yield a rule for each option of a constraint or unique index that affects which rows it allows."""
    given = {name: value for name, value in holder.dialect_kwargs.items() if value is not None and value is not False}
    if len(fields) > 1 and str(getattr(holder, "match", None) or "SIMPLE").upper() != "SIMPLE":
        given["match"] = holder.match
    for name in given:
        option = name.partition("_")[2]
        if option == "nulls_not_distinct":
            yield from (Rule("not_null", (field,), name) for field in fields)
        elif option != "where" and option not in _HARMLESS_OPTIONS:
            yield Rule("other", fields, f"the option {name} of the constraint on {list(fields)}: remove it")


def _of_index(index: Any, fields: tuple[str, ...]) -> Rule:
    is_partial = any(name.endswith("_where") and value is not None for name, value in index.dialect_kwargs.items())
    # `desc(column)` and the like have a modifier, and change no value.
    plain = [one.element if getattr(one, "modifier", None) else one for one in index.expressions]
    is_computed = not all(hasattr(one, "nullable") for one in plain)
    name = str(index.name) if is_partial or is_computed else ""
    return Rule("unique", fields, name, is_partial=is_partial, is_computed=is_computed)


def _foreign_key(fields: tuple[str, ...], targets: list[str], on_delete: object) -> Rule:
    action = on_delete.upper() if isinstance(on_delete, str) else ""
    parent, _, column = targets[0].rpartition(".")
    if not parent:
        # SQLAlchemy then takes the column that has the field's name.
        return Rule("foreign_key", fields, column, action, targets=fields)
    return Rule("foreign_key", fields, parent, action, targets=tuple(one.rpartition(".")[2] for one in targets))


def _of_keywords(fields: tuple[str, ...], keywords: Mapping[str, Any]) -> Iterator[Rule]:
    for name, kind in _BY_KEYWORD.items():
        if keywords.get(name) is not None:
            yield Rule(kind, fields, name)


def _of_field(cls: Any, name: str, info: Any) -> Iterator[Rule]:
    """Yield the rules in the `Field` of a SQLModel class without `table=True`."""
    # Depending on its version, SQLModel keeps its arguments in the field or in its metadata.
    for held in (info, *info.metadata):
        if not type(held).__module__.startswith("sqlmodel."):
            continue
        given = {keyword: _argument(held, keyword) for keyword in ("primary_key", "unique", "nullable")}
        given.update(_argument(held, "sa_column_kwargs") or {})
        yield from _of_keywords((name,), given)
        arguments = list(_argument(held, "sa_column_args") or ())
        if (column := _argument(held, "sa_column")) is not None:
            yield from _of_column(cls, name, column)
            given.update(primary_key=column.primary_key, unique=column.unique)
            arguments += column.foreign_keys

        if given["primary_key"]:
            yield Rule("primary_key", (name,))
        if given["unique"]:
            yield Rule("unique", (name,))
        if given["nullable"] is False:
            yield Rule("not_null", (name,))
        if target := _argument(held, "foreign_key"):
            yield _foreign_key((name,), [target], _argument(held, "ondelete"))
        if (column_type := _argument(held, "sa_type")) is not None:
            yield from _of_type(cls, name, column_type)
        for argument in arguments:
            # A text is the name of the column.
            if not isinstance(argument, str):
                yield from _of_constraint(argument, (name,))


def _argument(held: Any, keyword: str) -> Any:
    """Return an argument of SQLModel's `Field`, or None if it was not given."""
    value = getattr(held, keyword, None)
    return None if "PydanticUndefinedType" in class_names(value) else value


# --- sql types --------------------------------------------------------------------------------------------------------
# Find the limits and conversions of a SQLAlchemy column type that the class of its field does not repeat.
#
# The width of an integer or a float, and whether a time has a zone, only say how a SQL database stores a value. A table
# stores it whole. Source of the names and attributes: `sqlalchemy.types` and `sqlmodel.sql.sqltypes`.

_KNOWN: Final = frozenset(
    {
        *("String", "AutoString", "_Binary", "Enum", "Integer", "Float", "Numeric", "Boolean", "Uuid", "GUID"),
        *("DateTime", "UTCDateTime", "Date", "Time", "_AbstractInterval", "INET", "CIDR"),
        *("JSON", "HSTORE", "ARRAY", "PickleType", "NullType"),
    }
)
_EXACT_COLLATIONS: Final = ("c", "posix", "binary", "bin")
"""The collations, or the last words of their names, that compare strings bytewise, as tables do."""
_LENGTHS: Final = {"UUID": 36, "IPv4Address": 15, "IPv6Address": 45, "IPvAnyAddress": 45, "EmailStr": 254}
"""The maximum string length of some types. That of an email address is from RFC 5321."""


class Declared(NamedTuple):
    """A field's name, type hint and pydantic constraints, for comparison with its SQL column type."""

    name: str
    hint: Any
    notes: tuple[Any, ...]
    """The constraints in its `Field`."""

    def limit(self, keyword: str) -> int | None:
        """Return the smallest value that the field declares for a constraint such as `max_length`, or None."""
        notes = [*self.notes, *notes_of(self.hint)]
        notes += [inner for note in notes for inner in getattr(note, "metadata", ())]
        return min((value for note in notes if isinstance(value := getattr(note, keyword, None), int)), default=None)


def class_names(value: object) -> set[str]:
    """Return the names of the classes that a value is an instance of."""
    return {one.__name__ for one in type(value).__mro__}


def type_remedies(column_type: Any, field: Declared) -> Iterator[str]:
    """Yield advice for each limit or conversion of a SQL column type that the field does not enforce itself."""
    cls = column_type if isinstance(column_type, type) else type(column_type)
    kinds = {one.__name__ for one in cls.__mro__}
    is_own = cls.__module__.partition(".")[0] not in ("sqlalchemy", "sqlmodel")
    if is_own or not kinds & _KNOWN or kinds & {"CITEXT", "SET"}:
        yield (
            f"the column type {cls.__name__} of {field.name!r}, which would neither convert nor check values: remove "
            "it, and do its work in a validator or before you write"
        )
        return
    if column_type is cls:
        try:
            column_type = cls()
        except TypeError:
            return  # the type needs arguments, so SQLAlchemy could not use it either

    if remedy := _of_limits(column_type, kinds, field) or _of_conversions(column_type, kinds, field):
        yield remedy
    for variant in sql_variants(column_type):
        yield from type_remedies(variant, field)
    if "ARRAY" in kinds:
        for arm in arms_but_none(field.hint):
            for item in getattr(arm, "__args__", (Any,))[:1]:
                yield from type_remedies(column_type.item_type, Declared(f"{field.name}[]", item, ()))


def _of_limits(column_type: Any, kinds: set[str], field: Declared) -> str:
    if "Enum" in kinds:
        return _of_choices(column_type, field)
    if "Numeric" in kinds and "Float" not in kinds:
        return _of_digits(column_type.precision, column_type.scale, field)
    length = getattr(column_type, "length", None)
    if length is None or _fits_length(field, length):
        return ""
    return f"the length of the column {field.name!r}: add Field(max_length={length})"


def _fits_length(field: Declared, length: int) -> bool:
    limit = field.limit("max_length")
    if limit is not None and limit <= length:
        return True
    for arm in arms_but_none(field.hint):
        longest = max((len(str(stored_value(one))) for one in choices_of(arm)), default=None)
        if longest is None:
            longest = _LENGTHS.get(getattr(class_of(arm), "__name__", ""))
        if longest is None or longest > length:
            return False
    return True


def _of_digits(precision: int | None, scale: int | None, field: Declared) -> str:
    digits, places = field.limit("max_digits"), field.limit("decimal_places")
    fits = precision is None or (digits is not None and digits - (places or 0) <= precision - (scale or 0))
    if fits and (scale is None or (places is not None and places <= scale)):
        return ""
    given = {"max_digits": precision, "decimal_places": scale}
    line = ", ".join(f"{keyword}={value}" for keyword, value in given.items() if value is not None)
    return f"the precision of the column {field.name!r}: declare it as a Decimal with Field({line})"


def _of_choices(column_type: Any, field: Declared) -> str:
    def is_listed(choice: Any) -> bool:
        if isinstance(choice, enum.Enum):
            return type(choice) is column_type.enum_class or choice.name in listed or choice.value in listed
        return choice in listed

    listed = list(column_type.enums)
    if all(choices_of(arm) and all(map(is_listed, choices_of(arm))) for arm in arms_but_none(field.hint)):
        return ""
    wanted = getattr(column_type.enum_class, "__name__", f"Literal{listed}")
    return f"the enumeration of the column {field.name!r}: declare the field as {wanted}"


def _of_conversions(column_type: Any, kinds: set[str], field: Declared) -> str:
    collation = str(getattr(column_type, "collation", None) or "binary")
    if collation.lower().rpartition("_")[2] not in _EXACT_COLLATIONS:
        return f"the collation {collation!r} of {field.name!r}: remove it, and index c.{field.name}.casefold()"
    # The column would round, cut or check the values of these classes.
    narrowed: list[tuple[str, tuple[type, ...], str]] = [
        ("Integer", (float, decimal.Decimal), "int"),
        ("Date", (datetime.datetime,), "date"),
        ("Uuid", (str,), "UUID"),
    ]
    for kind, wider, wanted in narrowed:
        if kind in kinds and any(is_a(arm, wider) for arm in arms_but_none(field.hint)):
            return f"the column type {kind} of {field.name!r}: declare the field as {wanted}"
    return ""
