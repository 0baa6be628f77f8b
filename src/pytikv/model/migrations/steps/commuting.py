"""Decide whether the order of two steps matters. No I/O."""

from pytikv.model.migrations.steps.base import MigrationStep, Subject
from pytikv.model.migrations.steps.data import Backfill
from pytikv.model.migrations.steps.fields import AddField
from pytikv.model.migrations.steps.rules import AddCheck, AddIndex, DropCheck, DropIndex
from pytikv.model.migrations.steps.tables import CreateTable, DropTable


def is_hidden_from(function: MigrationStep, later: MigrationStep) -> bool:
    """Return True if the data migration `function` can run after the step `later` without noticing it.

    A backfill is not shown the top-level fields that later migrations add. A new nested field is not safe, because the
    backfill would overwrite it together with the enclosing record. Nor is a member of a protobuf oneof, which the
    backfill would clear by setting another member.
    """
    if not isinstance(function, Backfill) or not isinstance(later, AddField):
        return False
    return len(later.path) == 1 and later.field.oneof is None


def commute(first: MigrationStep, second: MigrationStep) -> bool:
    """Return True if two steps give the same schemas and rows in either order."""
    if set(first.tables).isdisjoint(second.tables):
        return True
    if first.is_data or second.is_data:
        # A backfill that does not see a field cannot depend on it.
        return is_hidden_from(first, second) or is_hidden_from(second, first)
    if any(isinstance(step, (CreateTable, DropTable)) for step in (first, second)):
        return False
    return _changed_by(first).isdisjoint(_used_by(second)) and _changed_by(second).isdisjoint(_used_by(first))


def _used_by(step: MigrationStep) -> frozenset[Subject]:
    return step.touches | step.frees | step.supersedes


def _changed_by(step: MigrationStep) -> frozenset[Subject]:
    if isinstance(step, (AddIndex, DropIndex, AddCheck, DropCheck)):
        # Several rules can read one field.
        return frozenset(one for one in step.touches if one.kind != "field")
    return step.touches
