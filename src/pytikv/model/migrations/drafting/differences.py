"""The steps that lead from the schemas of a folder to those of the declared tables. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.drafting.answers import Answers
from pytikv.model.migrations.drafting.draft import Draft, Stage
from pytikv.model.migrations.drafting.field_changes import FieldChanges
from pytikv.model.migrations.drafting.rule_changes import RuleChanges
from pytikv.model.migrations.drafting.union import union_of
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.references import DropReference
from pytikv.model.migrations.steps.tables import CreateTable, DropTable
from pytikv.model.schemas.fit import in_names_of
from pytikv.model.schemas.schema import StoredSchema


def differences(
    stored: Mapping[str, StoredSchema],
    declarations: Sequence[StoredSchema],
    answers: Answers,
    history: Sequence[MigrationStep],
) -> Draft:
    """Return the steps that follow those of `history`.

    A table without a declaration stays as it is, unless it is among the drops.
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
