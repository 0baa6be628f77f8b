"""The steps that lead from the schemas of a folder to those of the declared tables. No I/O."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.codec import tuples
from pytikv.errors import InvalidArgument
from pytikv.model.errors import SchemaError
from pytikv.model.migrations.drafting.answers import Answers
from pytikv.model.migrations.drafting.draft import Draft, Stage
from pytikv.model.migrations.drafting.field_changes import FieldChanges
from pytikv.model.migrations.drafting.union import union_of, with_free_name
from pytikv.model.migrations.principles import Principle
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.fields import AddField, DropField, FieldStep
from pytikv.model.migrations.steps.references import AddReference, DropReference
from pytikv.model.migrations.steps.rules import AddCheck, AddIndex, DropCheck, DropIndex
from pytikv.model.migrations.steps.tables import AlterTable, CreateTable, DropTable
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.fit import in_names_of
from pytikv.model.schema.definition.paths import is_read
from pytikv.model.schema.definition.rules import Path
from pytikv.model.schema.definition.schema import OPTIONS, StoredSchema
from pytikv.model.schema.definition.values import typed
from pytikv.model.storage.table_schema import IndexSchema


def differences(
    stored: Mapping[str, StoredSchema],
    declarations: Sequence[StoredSchema],
    answers: Answers,
    history: Sequence[MigrationStep],
) -> Draft:
    """Return a draft that leads from the `stored` schemas to `declarations`. `history` has all earlier steps.

    A table without a declaration stays as it is, unless `answers` drops it.
    """
    declared: dict[str, StoredSchema] = {}
    for one in declarations:
        declared[one.name] = union_of(declared[one.name], one) if one.name in declared else one

    draft = Draft()
    undeclared = [one for one in stored.values() if one.name not in declared]
    try:
        for one in _parents_first(declared):
            if one.name in stored:
                views = [view for view in declarations if view.name == one.name]
                _change(FieldChanges(stored[one.name], draft, answers, views), one, draft, answers, history)
            else:
                draft.add(Stage.CREATE, CreateTable.of(one), _note_on_table(one, undeclared))
    except SchemaError:
        # An answer may remove the cause.
        answers.check_none_missing()
        raise
    answers.check_none_missing()
    _drop({one.name: one for one in undeclared if answers.drops.pop(one.name, False)}, draft)
    answers.check_all_taken()
    return draft


def _change(
    fields: FieldChanges, declared: StoredSchema, draft: Draft, answers: Answers, history: Sequence[MigrationStep]
) -> None:
    fields.compare(declared)
    # Without all answers, the rules may lack their fields.
    if not answers.questions:
        rules = RuleChanges(fields.schema, draft, fields.added, fields.dropped)
        rules.compare(in_names_of(declared, fields.schema), history)


def _note_on_table(new: StoredSchema, undeclared: Sequence[StoredSchema]) -> str:
    for other in undeclared:
        if other.fields.keys() == new.fields.keys():
            return f'It does not get the rows of "{other.name}". A table cannot be renamed, but a Run step can copy it.'
    return "The prefix is fixed here, so it must be the same in all environments." if new.prefix else ""


def _drop(tables: Mapping[str, StoredSchema], draft: Draft) -> None:
    gone = set()
    for one in reversed(_parents_first(tables)):
        for ref in one.refs:
            # The tables refer to each other in a circle.
            if ref.parent in gone:
                draft.add(Stage.LOOSEN, DropReference(one.name, ref.fields))
        draft.add(Stage.DROP_DATA, DropTable(one.name))
        gone.add(one.name)


def _parents_first(tables: Mapping[str, StoredSchema]) -> list[StoredSchema]:
    waiting, ordered = dict(tables), []

    def visit(name: str) -> None:
        if table := waiting.pop(name, None):
            for ref in table.refs:
                visit(ref.parent)
            ordered.append(table)

    for name in tables:
        visit(name)
    return ordered


# --- rule changes -----------------------------------------------------------------------------------------------------
# Find the steps that give a schema the indexes, checks, references and options of its classes.
#
# A rule that could surprise the old release waits for `finish`. Indexes cannot wait, because the new release reads
# them.

_WAITS: Final = "The table keeps its present rule until finish."
_NO_DELETES: Final = "Until finish, the new release cannot delete a parent that has such children."
_NO_EFFECT: Final = (
    "Until finish, this has no effect, even in the new release. To enforce it from apply on, move it to the "
    "end of `before`."
)


class RuleChanges:
    """Adds the steps for one table's rules and options to a draft.

    `added` and `dropped` are the draft's steps on the table's fields. `schema` has the fields of both.
    """

    def __init__(
        self, schema: StoredSchema, draft: Draft, added: Sequence[AddField], dropped: Sequence[DropField]
    ) -> None:
        self._schema = schema
        self._draft = draft
        self._added = added
        self._dropped = dropped
        self._added_constants = [step for step in added if _is_value(step.field.missing)]
        """The new fields that have the same value, other than None, in all rows of the old release."""
        self._added_empty = [step for step in added if not _is_value(step.field.missing)]
        fields = {step: step.field_in(step.announce(schema)) for step in dropped}
        self._dropped_constants = [step for step, field in fields.items() if _is_value(field.fill or field.missing)]
        """The dropped fields that have the same value, other than None, in all rows that the new release inserts."""

    def compare(self, declared: StoredSchema, history: Sequence[MigrationStep]) -> None:
        """Add the steps that lead to the rules of `declared`, which must use the schema's field names."""
        self._indexes(declared, history)
        self._checks(declared)
        self._references(declared)
        self._options(declared)

    def _indexes(self, declared: StoredSchema, history: Sequence[MigrationStep]) -> None:
        table, indexes = self._schema.name, dict(self._schema.indexes)
        for index in self._schema.indexes.values():
            if not rules.same_index(index, declared.indexes):
                note = ""
                self._check_indexable(index, self._dropped_constants)
                if index.is_unique:
                    note = "Until finish, it also refuses the duplicates of the new release."
                    self._check_droppable(f"the unique index {index.name!r}", rules.part_paths(index))
                self._draft.add(Stage.DROP_INDEX, DropIndex(table, index.name), note)
        # A database may not have finished the drop that frees a name. But with text keys, other clients rely on the
        # name.
        former = _dropped_indexes(history, table) if self._schema.keys != "text" else {}
        for index in declared.indexes.values():
            if rules.same_index(index, indexes):
                continue
            self._check_buildable(index)
            self._check_indexable(index, self._added_constants)
            # Only an index with the same name cancels a pending drop.
            dropped = _dropped_index(history, table, index)
            named = dropped if dropped and dropped.name not in indexes else with_free_name(index, indexes | former)
            indexes[named.name] = named
            notes = []
            if index.is_unique and not self._read_by(rules.part_paths(index), self._added_empty):
                notes.append("From apply on, this is enforced for the old release too.")
            if named is dropped and named.name != index.name:
                notes.append(
                    f'The index gets its earlier name in the database, but classes can call it "{index.name}".'
                )
            elif named.name != index.name:
                notes.append(f'The name "{index.name}" is taken in the database, but classes can go on using it.')
            self._draft.add(Stage.EXPAND, AddIndex(table, named), " ".join(notes))

    def _check_buildable(self, index: IndexSchema) -> None:
        constants = [self._read_by([path], self._added_constants) for path in rules.part_paths(index)]
        if not index.is_unique or index.each or not all(constants):
            return
        # Such a condition may leave the old rows out.
        if index.condition is None or not self._read_by(rules.paths(index.condition), self._added_constants):
            raise self._refusal(
                f"the new field {constants[0]!r} cannot be unique, because all stored rows get the same value. Give it "
                "the default None, backfill it, and require it in a later release"
            )

    def _refusal(self, message: str) -> SchemaError:
        return self._schema.error(Principle.BOTH_RELEASES.cite(message))

    def _check_indexable(self, index: IndexSchema, steps: Sequence[FieldStep]) -> None:
        """Raise SchemaError if `index` cannot encode the constant that rows get in a field that `steps` add or drop."""
        # A condition may leave these rows out.
        for step in steps if index.condition is None else ():
            field = step.field_in(step.announce(self._schema))
            value = typed(field.type, (field.fill or field.missing)[0])
            if isinstance(value, (list, dict)) or not self._read_by(rules.part_paths(index), [step]):
                continue
            try:
                tuples.encode([value])
            except InvalidArgument as error:
                raise self._refusal(
                    f"the index {index.name!r} would refuse {value}, which the rows without {step.name!r} get, because "
                    f"{error}. Pass another value with --value {step.table}.{step.name}=VALUE"
                ) from None

    def _check_droppable(self, rule: str, paths: Iterable[Path]) -> None:
        if name := self._read_by(paths, self._dropped_constants):
            raise self._refusal(
                f"the field {name!r} cannot be dropped together with {rule}, which would refuse the value that the new "
                "release's rows get until finish. Remove only that rule now, and drop the field in a later release"
            )

    def _checks(self, declared: StoredSchema) -> None:
        table, stored = self._schema.name, self._schema.checks
        for name, check in stored.items():
            if declared.checks.get(name) != check and self._read_by(rules.paths(check), self._dropped):
                self._draft.add(Stage.EXPAND, DropCheck(table, name), "It reads a field that the new release lacks.")
            elif name not in declared.checks:
                self._draft.add(Stage.LOOSEN, DropCheck(table, name))
        for name, check in declared.checks.items():
            if stored.get(name) != check:
                self._draft.add(Stage.TIGHTEN, AddCheck(table, name, check), _WAITS if name in stored else "")

    def _references(self, declared: StoredSchema) -> None:
        table = self._schema.name
        for ref in self._schema.refs:
            if all(ref.fields != one.fields for one in declared.refs):
                self._check_droppable(f"the reference to {ref.parent!r}", [(name,) for name in ref.fields])
                self._draft.add(Stage.LOOSEN, DropReference(table, ref.fields), _NO_DELETES)
        for ref in declared.refs:
            if ref in self._schema.refs:
                continue
            step = AddReference(table, **ref._asdict())
            # The rows of the old release have None in such a field, so they refer to nothing.
            if any(one.name in ref.fields for one in self._added_empty):
                self._draft.add(Stage.EXPAND, step)
            elif any((one.fields, one.parent) == (ref.fields, ref.parent) for one in self._schema.refs):
                self._draft.add(Stage.REFER, step, _NO_DELETES)
            elif any(one.fields == ref.fields for one in self._schema.refs):
                self._draft.add(Stage.REFER, step, _WAITS)
            else:
                self._draft.add(Stage.REFER, step, _NO_EFFECT)

    def _options(self, declared: StoredSchema) -> None:
        for option in OPTIONS:
            old, new = getattr(self._schema, option), getattr(declared, option)
            if old == new:
                continue
            step = AlterTable(self._schema.name, **{option: new})
            is_unnoticed = option in ("ids", "has_extras") or any(one.name == new for one in self._added)
            if is_unnoticed and not old:
                self._draft.add(Stage.EXPAND, step)
            elif option == "expires" and not old:
                self._draft.add(Stage.TIGHTEN, step, _NO_EFFECT)
            else:
                self._draft.add(Stage.TIGHTEN, step, _WAITS)

    def _read_by(self, paths: Iterable[Path], steps: Sequence[FieldStep]) -> str:
        """Return the name of the first field that `steps` change and that a rule reading `paths` uses, or ""."""
        columns = list(paths)
        return next((step.name for step in steps if is_read(self._schema.record, step.path, columns)), "")


def _dropped_indexes(history: Sequence[MigrationStep], table: str) -> dict[str, IndexSchema]:
    steps = [step for step in history if isinstance(step, DropIndex) and step.table == table]
    return {step.name: step.dropped for step in steps if step.dropped is not None}


def _dropped_index(history: Sequence[MigrationStep], table: str, index: IndexSchema) -> IndexSchema | None:
    """Return the most recently dropped index that has the same entries as `index`, or None."""
    for step in reversed(history):
        dropped = step.dropped if isinstance(step, DropIndex) and step.table == table else None
        if dropped is not None and rules.same_index(index, {dropped.name: dropped}):
            return dropped
    return None


def _is_value(held: tuple[Any, ...]) -> bool:
    return held not in ((), (None,))
