"""Translate stored positions into a folder's sequence of migrations, after a merge or a squash. No I/O.

Steps are recorded by their keys, and not by their indexes. So only the positions need translating, and the rest of the
runner sees one sequence of migrations.
"""

import itertools
from collections.abc import Collection, Mapping, Sequence

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.files import SQUASHED
from pytikv.model.migrations.principles import Principle
from pytikv.model.migrations.runner.records import FolderRecord, Position, TableRecord, file_of
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder
from pytikv.model.migrations.steps.commuting import commute
from pytikv.model.migrations.steps.fields import AddField
from pytikv.model.migrations.steps.rules import AddIndex
from pytikv.model.migrations.steps.tables import CreateTable, DropTable
from pytikv.model.storage.location import TableLocation

# --- merged branches --------------------------------------------------------------------------------------------------


def in_folder_order(folder: Folder, state: State) -> State:
    """Return `state` with its positions rewritten to the folder's order of migrations, after a merge of branches.

    A position changes only if the swapped migrations give the same result in either order. The folder's position goes
    back to the first migration that the database lacks. A table keeps the later migrations that it already has.
    """
    positions = [state.folder.position, *(record.position for record in state.records.values())]
    if all(_agrees(folder, position) for position in positions):
        return state
    tables = _tables_of_files(folder, state)
    for place, record in state.records.items():
        own = [file for file, names in tables.items() if place.name in names]
        position = _reordered(folder, record.position, tables, own)
        if position != record.position:
            state = state.with_record(place, position=position).replace(reordered=state.reordered | {place})
    return state.replace(folder=_reordered_folder(folder, state.folder, tables))


def _reordered_folder(folder: Folder, record: FolderRecord, tables: Mapping[str, set[str]]) -> FolderRecord:
    (files, applied, finished), position = record.position, _reordered(folder, record.position, tables, ())
    known = {**dict.fromkeys(files[:applied], False), **record.merged, **dict.fromkeys(files[:finished], True)}
    merged = {
        file: is_finished for file, is_finished in known.items() if file not in position.files[: position.finished]
    }
    return record.replace(position=position, merged=merged)


def _agrees(folder: Folder, position: Position) -> bool:
    return all(stored == own for stored, own in zip(position.files, folder.names, strict=False))


def _tables_of_files(folder: Folder, state: State) -> dict[str, set[str]]:
    """Map each migration to the tables it changes. The records add those of a branch that the folder lacks."""
    tables: dict[str, set[str]] = {}
    for task in folder.tasks:
        tables.setdefault(folder.names[task.file], set()).update(place.name for place in task.places)
    for record in (*state.records.values(), *state.folder.dropped.values()):
        for key in (*record.done, *record.skipped, *record.waiting):
            tables.setdefault(file_of(key), set()).add(record.table)
    return tables


def _reordered(folder: Folder, position: Position, tables: Mapping[str, set[str]], own: Collection[str]) -> Position:
    """Return `position` with its migrations in the folder's order, or unchanged if their order affects the result.

    `tables` maps migrations to their tables, and `own` has the migrations that change the position's table.
    """
    stored, applied = position.files, position.files[: position.applied]
    unknown = tuple(file for file in stored if file not in folder.names)
    order = folder.names + unknown
    # A database with unknown migrations must be ahead of the folder.
    if _agrees(folder, position) or (unknown and not set(folder.names) <= set(applied)):
        return position
    places = {file: at for at, file in enumerate(stored)}
    for first, second in itertools.combinations(order, 2):
        is_swapped = places.get(second, len(stored)) < places.get(first, len(stored))
        if is_swapped and not _commute(folder, first, second, tables):
            return position
    count = _reached(order, applied, own)
    return Position(order if unknown else order[:count], count, _reached(order, stored[: position.finished], own))


def _reached(order: Sequence[str], passed: Collection[str], own: Collection[str]) -> int:
    """Return how many leading migrations of `order` count as done for a table that has run those in `passed`.

    `own` has the migrations that change the table. The count ends before the first of them that is not in `passed`.
    """
    common = len(list(itertools.takewhile(passed.__contains__, order)))
    lacking = next((at for at, file in enumerate(order) if file in own and file not in passed), len(order))
    return max([common, *(at + 1 for at, file in enumerate(order[:lacking]) if file in own and file in passed)])


def _commute(folder: Folder, first: str, second: str, tables: Mapping[str, set[str]]) -> bool:
    """Return True if two migrations give the same tables in either order. The folder may lack one of them."""
    shared = tables.get(first, set()) & tables.get(second, set())
    if not shared:
        return True
    known = [one for one in folder.migrations if one.name in (first, second)]
    steps = [[step for step in one.steps if not shared.isdisjoint(step.tables)] for one in known]
    if len(steps) == 2:
        return all(commute(one, other) for one, other in itertools.product(*steps))
    # This is a branch from before the merge, and the database has applied it. Additions leave nothing else to do.
    return all(isinstance(step, (AddField, AddIndex)) for own in steps for step in own)


# --- squashed migrations ----------------------------------------------------------------------------------------------
#
# A database that has run the replaced migrations keeps their names and steps, because a rollback brings them back.


class BehindSquash(SchemaError):
    """The database has not finished the migrations that the folder's squashed migration replaces."""


def replaced_in(folder: Folder, position: Position) -> tuple[str, ...]:
    """Return the migrations in `position` that the folder's squash replaces, or () unless all of them are finished."""
    replaced, finished = folder.migrations[0].replaced, position.files[: position.finished]
    # The first may itself be a squash of migrations that this database has run.
    needed = set(replaced[1:] or replaced)
    if not needed or not needed.issubset(finished):
        return ()
    last = max(map(finished.index, needed))
    return tuple(file for file in finished[: last + 1] if file not in folder.names)


def squashed_table(folder: Folder, record: TableRecord) -> TableRecord:
    """Return a table's stored `record` as if the folder's squash had run instead of the migrations that it replaces."""
    replaced = replaced_in(folder, record.position)
    if not replaced:
        return record
    done = {**record.done, **_first_steps(folder, record.table)}
    withdrawn = folder.names[0] if record.withdrawn in replaced else record.withdrawn
    return record.replace(position=_shortened(folder, record.position, replaced), done=done, withdrawn=withdrawn)


def squashed_folder(folder: Folder, record: FolderRecord) -> FolderRecord:
    """Translate the folder's stored record, as if the squashed migration had run instead of those that it replaces."""
    replaced = replaced_in(folder, record.position)
    if not replaced:
        return record
    dropped = {name: _squashed_drop(folder, one) for name, one in record.dropped.items()}
    initial = record.initial and max(record.initial - len(replaced) + 1, 1)
    return record.replace(position=_shortened(folder, record.position, replaced), dropped=dropped, initial=initial)


def _shortened(folder: Folder, position: Position, replaced: Sequence[str]) -> Position:
    files = (folder.names[0], *(file for file in position.files if file not in replaced))
    fewer = len(replaced) - 1
    return Position(files, position.applied - fewer, position.finished - fewer)


def _first_steps(folder: Folder, table: str) -> dict[str, str]:
    first = itertools.takewhile(lambda task: task.file == 0, folder.tasks)
    return {task.key: str(task) for task in first if task.step and table in task.step.tables}


def _squashed_drop(folder: Folder, record: TableRecord) -> TableRecord:
    """Return the `record` of a dropped table, with the squash's steps on that table marked as done.

    Otherwise these steps would look pending, and create the table again. Steps that follow the last completed drop are
    not marked, because they belong to a new table of the same name.
    """
    done, earlier = dict(record.done), dict[str, str]()
    for task in folder.tasks:
        if task.step is None or record.table not in task.step.tables:
            continue
        if task.file == 0:
            earlier[task.key] = str(task)
        if task.step.deletes == "table" and (task.file == 0 or task.key in record.done):
            done |= earlier
    return record.replace(done=done)


def stored_table(folder: Folder, record: TableRecord, replaced: tuple[str, ...]) -> TableRecord:
    """Return a table's `record` as it is stored: with the migrations `replaced` instead of the squashed one.

    `replaced` is empty unless the database has run the original migrations.
    """
    # A table that the squashed migration has just created again keeps that name until the migration is finished.
    if not replaced or not record.position.finished:
        return record
    withdrawn = replaced[-1] if record.withdrawn == folder.names[0] else record.withdrawn
    return _without_first(folder, record).replace(position=_expanded(record.position, replaced), withdrawn=withdrawn)


def stored_folder(folder: Folder, record: FolderRecord, replaced: tuple[str, ...]) -> FolderRecord:
    """Return the folder's `record` as it is stored: with the migrations `replaced` instead of the squashed one.

    `replaced` is empty unless the database has run the original migrations.
    """
    if not replaced or not record.position.finished:
        return record.replace(replaces=folder.migrations[0].replaced)
    dropped = {name: _without_first(folder, one) for name, one in record.dropped.items()}
    initial = record.initial and record.initial + len(replaced) - 1
    return record.replace(position=_expanded(record.position, replaced), dropped=dropped, initial=initial)


def _expanded(position: Position, replaced: tuple[str, ...]) -> Position:
    more = len(replaced) - 1
    return Position(replaced + position.files[1:], position.applied + more, position.finished + more)


def _without_first(folder: Folder, record: TableRecord) -> TableRecord:
    return record.replace(done={key: text for key, text in record.done.items() if file_of(key) != folder.names[0]})


def refuse_behind_squash(folder: Folder, state: State) -> None:
    """Raise BehindSquash if the database or a table has yet to finish the migrations that a squash has replaced."""
    first = folder.migrations[0]
    if not first.replaced:
        return
    if state.folder.position.files[:1] not in ((), (first.name,)):
        raise _behind(folder, "the database")
    for place, record in state.records.items():
        if record.folder == folder.name and record.position.files[:1] != (first.name,):
            raise _behind(folder, f"table {place.name!r}, which may have been restored,")
    for task in folder.tasks:
        # An adoption would miss the data migrations that were squashed.
        is_created = task.file == 0 and isinstance(task.step, CreateTable)
        if is_created and state.is_unowned(task.place) and state.is_pending(task):
            raise _behind(folder, f"table {task.place.name!r}, which was written without migrations,")


def _behind(folder: Folder, subject: str) -> BehindSquash:
    first = folder.migrations[0]
    problem = f"{subject} has not finished the migrations up to {first.replaced[-1]}, which {first.name} replaces"
    return BehindSquash(Principle.ONE_HISTORY.explain(problem, "Put these migrations back into the folder"))


# --- a release from before the squash ---------------------------------------------------------------------------------
#
# A database that began with a squashed migration counts as one that has run the replaced ones. If such a release
# changes the records, it stores them in that form, which the squashed folder reads too.


def is_past_folder(folder: Folder, record: FolderRecord) -> bool:
    """Return True if `folder` is from an old release, and the database began with a squash that goes beyond its end."""
    if not record.position.finished or not record.replaces or record.replaces[-1] in folder.names:
        return False
    return folder.names[0] != record.position.files[0] and _count_among(folder, record.replaces) == len(folder.names)


def _count_among(folder: Folder, replaced: Collection[str]) -> int:
    """Return how many leading migrations of `folder` a squash covers, given the names that it replaces, `replaced`.

    These names may include an earlier squash, which covers all migrations up to its own name.
    """
    by_squash = [at for at, name in enumerate(folder.names, 1) if name + SQUASHED in replaced]
    start = max(by_squash, default=0)
    return start + len(list(itertools.takewhile(replaced.__contains__, folder.names[start:])))


def without_squash(
    folder: Folder, own: FolderRecord | None, tables: Mapping[TableLocation, TableRecord]
) -> tuple[FolderRecord | None, dict[TableLocation, TableRecord]]:
    """Return the stored records as a release from before a squash must see them, after a rollback of the code.

    A database that was created from the squash has recorded only the squashed migration, which the older `folder`
    lacks. The results list the original migrations instead. `own` is the folder's record, and `tables` has the tables'
    records.
    """
    recorded = {own.position.files[0]: own.replaces} if own and own.position.files else {}
    is_past = own is not None and is_past_folder(folder, own)

    def replaced_files(position: Position) -> tuple[str, ...]:
        if not position.finished or position.files[0] in folder.names:
            return ()
        # A restore of tables lacks the list, and so does a record of pytikv 0.6. The name gives the last replaced
        # migration.
        listed = recorded.get(position.files[0], ())
        count = _count_among(folder, {position.files[0], *listed})
        if is_past and count:
            return (*folder.names, position.files[0])
        return folder.names[:count] if not listed or listed[-1] in folder.names[:count] else ()

    found = dict(tables)
    for place, record in tables.items():
        if files := replaced_files(record.position):
            record = _with_steps_of(folder, files, record, record.position.files[0])
            found[place] = record.replace(position=_expanded(record.position, files))
    if own is None or not (files := replaced_files(own.position)):
        return own, found
    dropped = {name: TableRecord(folder.name, name) for name in _tables_dropped_by(folder, files)} | dict(own.dropped)
    dropped = {name: _with_steps_of(folder, files, record, own.position.files[0]) for name, record in dropped.items()}
    initial = own.initial and own.initial + len(files) - 1
    return own.replace(position=_expanded(own.position, files), dropped=dropped, initial=initial), found


def _with_steps_of(folder: Folder, files: Sequence[str], record: TableRecord, squashed: str) -> TableRecord:
    """Return `record` with the steps of the original migrations `files` as done, instead of those of their squash."""
    tasks = [task for task in folder.tasks if task.file < len(files) and task.step and record.table in task.step.tables]
    later = {key: text for key, text in record.done.items() if file_of(key) != squashed}
    return record.replace(done={task.key: str(task) for task in tasks} | later)


def _tables_dropped_by(folder: Folder, files: Sequence[str]) -> list[str]:
    steps = [task.step for task in folder.tasks if task.file < len(files)]
    last = {step.table: step for step in steps if isinstance(step, (CreateTable, DropTable))}
    return [table for table, step in last.items() if isinstance(step, DropTable)]
