"""Report SQL constraints and defaults of a class, such as a SQLModel, that its table does not enforce. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from pytikv._support.dates import datetime
from pytikv.model.errors import SchemaError
from pytikv.model.records.sql_rules import Rule, sql_names
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.storage.table_schema import IndexSchema
from pytikv.settings.strictness import Hazard, report

_ON_DELETE: Final = {"CASCADE": "cascade", "SET NULL": "set_null", "RESTRICT": "restrict", "NO ACTION": "restrict"}


class IgnoredRules:
    """Finds the SQL constraints of a class that its table does not enforce. `options` are the arguments of `Table`."""

    def __init__(self, declaration: Declaration, rules: Sequence[Rule], options: Mapping[str, Any]) -> None:
        self._declaration = declaration
        self._schema = declaration.schema
        self._records = declaration.records
        self._options = options
        self._rules = rules
        self._has_warned = False
        self._judged: tuple[object, list[str]] = (None, [])

    @property
    def remedies(self) -> list[str]:
        """One line for each constraint that is not enforced, which says how to declare it."""
        # A parent may be declared after its child. The declaration then gets a new map of parents.
        parents = self._declaration.parents
        if self._judged[0] is not parents:
            self._judged = (parents, list(dict.fromkeys(filter(None, map(self._remedy, self._rules)))))
        return self._judged[1]

    def report(self, *, strict: bool) -> None:
        """Raise SchemaError if a constraint is not enforced. With `strict=False`, warn once instead."""
        if not self.remedies or (self._has_warned and not strict):
            return
        self._has_warned = self._has_warned or not strict
        table, cls = f"table {self._schema.name!r}", self._records.cls.__name__
        lines = "".join(f"\n  {remedy}" for remedy in self.remedies)
        error = SchemaError(
            f"{table} would ignore rules of class {cls}, so nothing was read or written:{lines}\n"
            "If these rules are meant for another database, connect with strict=False"
        )
        report(Hazard.IGNORED_DECLARATION, error, strict=strict, text=f"{table} ignores rules of class {cls}:{lines}")

    def _remedy(self, rule: Rule) -> str:
        """Return advice on how to declare `rule` in the table, or "" if the table already enforces it."""
        match rule.kind:
            case "primary_key":
                return self._of_primary_key(rule)
            case "unique":
                return self._of_unique(rule)
            case "foreign_key":
                return self._of_foreign_key(rule)
            case "not_null":
                return self._of_not_null(rule.fields[0], rule.detail or "nullable=False")
            case "other":
                return rule.detail
            case "onupdate":
                return self._of_onupdate(rule.fields[0], rule.detail)
            case "default":
                return self._of_default(rule.fields[0], rule.detail)
            case "version":
                is_kept = self._options["revision"] == rule.fields[0]
                return "" if is_kept else f"version_id_col: add revision={_spec(rule.fields)} to the table"
            case "check":
                return self._of_check(rule)
            case "relationship":
                return (
                    f"the Relationship {rule.fields[0]!r}, which is neither stored nor loaded: remove it, declare "
                    "refs= in the child's table, and read with select().with_related(...) or with_children(...)"
                )

    def _of_check(self, rule: Rule) -> str:
        if rule.name in self._schema.checks:
            return ""
        if not rule.name:
            return f"the check {rule.detail!r}: give it a name, and add a condition of that name to the table's checks"
        return f"the check {rule.detail!r}: add checks={{{rule.name!r}: ...}} to the table"

    def _of_primary_key(self, rule: Rule) -> str:
        # A sequence issues each id once, so the id is unique even if the key has further fields.
        is_numbered = self._options["ids"] is not None and self._schema.key_fields[-1] in rule.fields
        if is_numbered or self._is_unique(rule):
            return ""
        spec = _spec(rule.fields)
        return f"the primary key {spec}: declare the table with key={spec}, or add unique=[{spec}]"

    def _of_unique(self, rule: Rule) -> str:
        spec = _spec(rule.fields)
        if rule.is_computed:
            if any(index.is_unique and index.name == rule.detail for index in self._schema.indexes.values()):
                return ""
            index = f"Index(expression, name={rule.detail!r})"
            return f"the unique index {rule.detail!r}: add unique=[{index}], with an expression such as c.email.lower()"
        if self._is_unique(rule):
            return ""
        line = f"Index({', '.join(map(repr, rule.fields))}, where=...)" if rule.is_partial else spec
        return f"the unique constraint on {spec}: add unique=[{line}] to the table"

    def _is_unique(self, rule: Rule) -> bool:
        """Return True if the key or a unique index already makes the fields of `rule` unique."""

        def counts(index: IndexSchema) -> bool:
            return index.is_unique and index.each is None and (index.where is None or rule.is_partial)

        unique = [index.fields for index in self._schema.indexes.values() if counts(index)]
        return any(set(fields) <= set(rule.fields) for fields in (self._schema.key_fields, *unique))

    def _of_foreign_key(self, rule: Rule) -> str:
        spec, wanted = _spec(rule.fields), _ON_DELETE.get(rule.on_delete)
        if rule.on_delete and wanted is None:
            return f"ondelete={rule.on_delete!r} of {spec}: use 'CASCADE', 'SET NULL' or 'RESTRICT'"
        for fields, ref in self._options["refs"].items():
            # A reference may have further fields, such as a tenant that is part of all keys.
            if set(rule.fields) <= set(fields) and wanted in (None, ref.on_delete):
                return self._of_parent(rule, fields)
        action = "" if wanted in (None, "restrict") else f", on_delete={wanted!r}"
        line = f"refs={{{spec}: Ref({rule.detail!r}{action})}}"
        paths = [self._schema.key_fields, *(index.fields for index in self._schema.indexes.values())]
        if not any(path[: len(rule.fields)] == rule.fields for path in paths):
            line = f"index=[{spec}], {line}"
        if rule.targets != ("id",):
            line += f"; the key of table {rule.detail!r} must be {_spec(rule.targets)}"
        return f"the foreign key {spec}: declare the table with {line}"

    def _of_parent(self, rule: Rule, fields: tuple[str, ...]) -> str:
        """Return advice if the `Ref` on `fields` has another target than the SQL foreign key `rule`, or else ""."""
        parent = next((one for link, one in self._declaration.parents.items() if link.fields == fields), None)
        if parent is None:
            return ""  # no row can be written until the parent is declared
        subject, name = f"the foreign key {_spec(rule.fields)}", parent.schema.name
        tables, by_column = sql_names(parent.cls)
        if tables and rule.detail not in (name, *tables):
            return f"{subject}, whose Ref names table {name!r}, which stores {tables[0]!r}: refer to {rule.detail!r}"
        key = dict(zip(fields, parent.schema.key_fields, strict=True))
        wanted = tuple(by_column.get(column, column) for column in rule.targets)
        if tuple(key[field] for field in rule.fields) == wanted:
            return ""
        return (
            f"{subject} to {_spec(wanted)}, because a Ref refers to the key of table {name!r}: declare that table with "
            f"key={_spec(wanted)}, or store its key {_spec(parent.schema.key_fields)} in this class"
        )

    def _of_not_null(self, name: str, keyword: str) -> str:
        is_set = name in self._schema.key_fields or name in self._set_by_table()
        if is_set or type(None) not in (self._records.classes_of(name) or ()):
            return ""
        return f"{keyword} of {name!r}: remove None from its type and its default"

    def _of_onupdate(self, name: str, keyword: str) -> str:
        if name in (self._options["updated"], self._options["revision"]):
            return ""
        if self._is_time(name):
            return f"{keyword} of {name!r}: add updated={name!r} to the table"
        return f"{keyword} of {name!r}: remove it, and set the field in each write"

    def _of_default(self, name: str, keyword: str) -> str:
        field = self._records.fields.get(name)
        # A SQL database uses its default only for a field that is None.
        if field is None or tuple(field.constant) != (None,) or name in self._set_by_table():
            return ""
        default = "default_factory=lambda: datetime.now(UTC)" if self._is_time(name) else "default=..."
        return f"{keyword} of the column {name!r}: give the field that default, with Field({default})"

    def _set_by_table(self) -> list[str | None]:
        numbered = None if self._options["ids"] is None else self._schema.key_fields[-1]
        return [numbered, self._options["updated"], self._options["revision"]]

    def _is_time(self, name: str) -> bool:
        return datetime.datetime in (self._records.classes_of(name) or ())


def _spec(fields: tuple[str, ...]) -> str:
    """Format `fields` as the source code for an argument of `Table`."""
    return repr(fields[0] if len(fields) == 1 else fields)
