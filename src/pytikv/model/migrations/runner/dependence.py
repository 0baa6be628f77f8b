"""Decide whether the release with a step needs the `finish` of a step in an earlier file. No I/O.

Steps on the same field, index, check or option depend on each other. The fields of a nested record count separately.
"""

from __future__ import annotations

import itertools

from pytikv.model.migrations.runner.tasks import Task
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.fields import DropField, FieldStep
from pytikv.model.migrations.steps.references import AddReference, DropReference
from pytikv.model.migrations.steps.renames import RenameField
from pytikv.model.migrations.steps.rules import AddCheck, AddIndex, DropCheck, DropIndex
from pytikv.model.migrations.steps.tables import AlterTable, CreateTable, DropTable
from pytikv.model.schemas import rules
from pytikv.model.schemas.rules import Path


def depends_on(later: Task, earlier: Task) -> bool:
    """Tell whether `apply` must not bring a step while one in `after` of an earlier file is unfinished."""
    step, other = later.step, earlier.step
    if step is None or other is None:
        return False
    if _needs_removal(later, other) or (not later.is_after and _refers_to_expiring(step, other)):
        return True
    if set(step.tables).isdisjoint(other.tables):
        return False
    if isinstance(other, (CreateTable, DropTable)):
        return True
    if not later.is_after and (later.is_data or isinstance(step, DropTable)):
        return True
    shared = step.touches & other.touches
    if any(subject.kind != "field" for subject in shared):
        return True
    return bool(shared) and not _are_apart(step, other)


def _needs_removal(later: Task, removal: MigrationStep) -> bool:
    """Tell whether the rule that a step removes would harm the release with a later step."""
    step = later.step
    if step is None or step.touches.isdisjoint(removal.frees):
        return False
    if isinstance(step, AlterTable):
        # A sweep of the parent would cascade.
        return isinstance(removal, DropReference) and not later.is_after and step.table != removal.table
    if not isinstance(step, DropField):
        return False
    # All rows that the release inserts get the same value.
    has_value = step.fill not in (None, ...) or step.dropped.missing not in ((), (None,))
    is_unique = isinstance(removal, DropIndex) and removal.dropped is not None and removal.dropped.is_unique
    return isinstance(removal, DropCheck) or (is_unique and has_value)


def _refers_to_expiring(step: MigrationStep, earlier: MigrationStep) -> bool:
    """Tell whether a step brings a reference to a table whose rows expire until an earlier step is finished."""
    if not isinstance(earlier, AlterTable) or not earlier.replaced.get("expires"):
        return False
    if isinstance(step, CreateTable):
        return any(ref.parent == earlier.table for ref in step.schema.refs)
    return isinstance(step, AddReference) and step.reference.parent == earlier.table


def _are_apart(step: MigrationStep, other: MigrationStep) -> bool:
    """Tell whether two steps only concern different fields of nested records."""
    pairs = [pair for pair in itertools.product(_paths(step), _paths(other)) if pair[0][0] == pair[1][0]]
    # A path may or may not have the names of records, so the paths are not compared from their starts.
    return bool(pairs) and all(one[-1] not in two and two[-1] not in one for one, two in pairs)


def _paths(step: MigrationStep) -> list[Path]:
    if isinstance(step, RenameField):
        return [step.path, (*step.path[:-1], step.new_name)]
    if isinstance(step, FieldStep):
        return [step.path]
    if isinstance(step, AddIndex):
        return rules.index_paths(step.index)
    if isinstance(step, AddCheck):
        return rules.paths(step.condition)
    return []
