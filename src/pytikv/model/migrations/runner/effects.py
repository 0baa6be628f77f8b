"""Pure functions that return the state after a task has begun, completed or failed. No I/O.

    pending --begun--> running --completed--> done
       ^                  |
       +----withdrawn-----+     it has failed or was edited, or another step must come first

A step that needs no work on the rows is completed at once. Consecutive steps of that kind share one transaction.
"""

import dataclasses
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final

from pytikv.model.migrations.runner.history import is_ahead
from pytikv.model.migrations.runner.records import Position, Running, TableRecord, file_of
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task
from pytikv.model.migrations.steps.base import MigrationStep, RowWork
from pytikv.model.migrations.steps.data import Run
from pytikv.model.migrations.steps.tables import CreateTable
from pytikv.model.schema.definition import stored_form
from pytikv.model.schema.definition.evolution import check_schema
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.location import TableLocation

_KEPT_VERSIONS: Final = 32
_CATALOG_WORK: Final = (RowWork.LINK, RowWork.REMOVE, RowWork.DROP)
"""The work that a table needs even without rows."""


def has_work(state: State, task: Task) -> bool:
    """Return True if `task` needs more than a commit of the new state, such as a scan, a wait or a function call."""
    step = task.step
    if task.kind is not Kind.STEP or step is None:
        return task.kind not in (Kind.SKIP, Kind.ADOPT, Kind.ANNOUNCE, Kind.MARK_APPLIED, Kind.MARK_FINISHED)
    if isinstance(step, Run) or state.is_running(task):
        return True
    # Nobody can write a table before the transaction that creates or opens it.
    if task.place not in state.existing:
        return False
    work = work_of(state, task)
    if task.place in state.empty and task.file < state.folder.initial:
        return work in _CATALOG_WORK
    return work is not RowWork.NONE


def is_being_created(folder: Folder, state: State) -> bool:
    """Return True during the first `apply` on a new database, if the folder has a `Run` step, which needs open tables.

    No other process should be using these tables yet, so the steps do not wait for schema leases. In case one has
    written all the same, the call ends with one wait and a check of the rows.
    """
    return folder.first_run < state.folder.initial <= len(folder.names)


def work_of(state: State, task: Task) -> RowWork:
    """Return the kind of work that the step of `task` needs on its table, such as a scan or an index build."""
    schema = schema_before(state, task.place)
    return step_for(schema, task).work(schema)


def step_for(schema: StoredSchema, task: Task) -> MigrationStep:
    """Return the step of `task`, with the names that its fields have in `schema`."""
    assert task.step is not None
    return task.step.in_names_of(schema)


def begun(folder: Folder, state: State, task: Task, now: int) -> State:
    """Return the state in which `task` is running since the timestamp `now`, and writes must satisfy what it adds."""
    # The saved schema, from which the step later completes or is withdrawn, must have the earlier announcements.
    state = announced(folder, _advanced(folder, state, task.file))
    for place in task.places:
        schema, record = state.schemas[place], state.records[place]
        running = Running(task.key, now, stored_form.encode(schema).decode())
        state = state.with_record(place, running=running, is_closed=False)
        if task.job and task.job not in record.backfills:
            state = state.with_record(place, backfills=(*record.backfills, task.job))
        if task.step is None:
            # The end of an adoption locks out earlier versions of pytikv, which notice that within a schema lease.
            state = state.with_record(place, needs_wait=True)
        else:
            state = state.with_schema(step_for(schema, task).enforce(schema))
    return state


def schema_before(state: State, place: TableLocation) -> StoredSchema:
    """Return the schema of the table at `place`, as it was before its running step, if any, began."""
    running = state.records[place].running
    return state.schemas[place] if running is None else stored_form.decode(running.schema_before.encode(), place)


def withdrawn(state: State, task: Task) -> State:
    """Return the state in which the running step on the tables of `task` is undone, and their schemas are restored."""
    for place in task.places:
        state = state.with_schema(schema_before(state, place)).with_record(place, running=None)
    files, applied, _ = state.folder.position
    if state.files_with_effect().isdisjoint(files[applied:]):
        # The unapplied migrations have left no trace, so forget them. The user may then replace them.
        return _moved(state, lambda position: position._replace(files=position.files[: max(applied, position.applied)]))
    return state


def failed(state: State, task: Task, error: str) -> State:
    """Return the state in which the running `task` is withdrawn, and `error` is recorded as the reason."""
    errors = {**_lasting_errors(state.records[task.place], task), task.key: error}
    return withdrawn(state, task).with_record(task.place, failed=errors)


def without_backfill(state: State, task: Task) -> State:
    """Return the state in which the backfill job of `task` is no longer listed as unfinished."""
    jobs = state.records[task.place].backfills
    return state.with_record(task.place, backfills=tuple(job for job in jobs if job != task.job))


def completed(folder: Folder, state: State, task: Task) -> State:
    """Return the state after `task` has succeeded. Raises SchemaError if its step gives an invalid schema."""
    match task.kind:
        case Kind.STEP | Kind.ADOPT | Kind.SKIP:
            return _after_step(folder, _advanced(folder, state, task.file), task)
        case Kind.MARK_APPLIED:
            return _advanced(folder, state, task.file, applied=task.file + 1)
        case Kind.MARK_FINISHED:
            return _finished(folder, state, task.file)
        case Kind.END_ADOPTION:
            return state.with_record(task.place, running=None, failed={}, adoption="")
        case Kind.REPAIR:
            return state.with_record(task.place, failed=_without(state.records[task.place].failed, task.key))
        case Kind.PURGE:
            return _no_longer_new(folder, state.with_record(task.place, needs_purge=False))
        case Kind.WITHDRAW:
            return withdrawn(state, task)
        case Kind.CANCEL_JOB:
            return without_backfill(state, task)
        case Kind.WAIT:
            return state.replace(records={at: one.replace(needs_wait=False) for at, one in state.records.items()})
        case Kind.END_CREATION:
            return completed(folder, state, task.with_kind(Kind.WAIT)).with_folder(initial=0)
        case Kind.END_STOPPED_RUN:
            runs = {place: run for place, run in state.stopped_runs.items() if place not in task.places}
            return state.replace(stopped_runs=runs)
        case Kind.ANNOUNCE:
            return announced(folder, state)


def _advanced(folder: Folder, state: State, file: int, *, applied: int = 0, finished: int = 0) -> State:
    files = folder.names[: file + 1]
    return _moved(state, lambda position: position.reaching(files, applied=applied, finished=finished))


def _finished(folder: Folder, state: State, file: int) -> State:
    if any(record.waiting for record in state.records.values()):
        state = announced(folder, state)
    for place, record in state.records.items():
        if record.withdrawn in folder.names[:file] and record.position.applied == file + 1:
            # The release that declared the withdrawn rule has stopped, so the rule need not be announced any more.
            state = state.with_schema(state.schemas[place].without_announcements()).with_record(place, withdrawn="")
        # A step that has failed may have been removed since.
        later = {key: error for key, error in record.failed.items() if file_of(key) in folder.names[file + 1 :]}
        if later != record.failed:
            state = state.with_record(place, failed=later)
    return _no_longer_new(folder, _advanced(folder, state, file, applied=file + 1, finished=file + 1))


def _moved(state: State, moved: Callable[[Position], Position]) -> State:
    records = {place: record.replace(position=moved(record.position)) for place, record in state.records.items()}
    return state.replace(records=records).with_folder(position=moved(state.folder.position))


def _no_longer_new(folder: Folder, state: State) -> State:
    """Return `state` with the database no longer marked as new, if its first `apply` has done everything."""
    is_done = state.folder.position.finished >= state.folder.initial and not is_being_created(folder, state)
    if is_done and not any(record.needs_purge for record in state.records.values()):
        return state.with_folder(initial=0)
    return state


def _after_step(folder: Folder, state: State, task: Task) -> State:
    step = task.step
    assert step is not None
    if task.kind is Kind.SKIP:
        return _recorded(state, task, "skipped")
    if isinstance(step, CreateTable):
        return _recorded(_created(folder, state, task).with_schema(step.schema), task, "done")
    earlier = schema_before(state, task.place)
    schema = step_for(earlier, task).apply(earlier)
    check_schema(schema)
    state = without_backfill(_recorded(state.with_schema(schema), task, "done"), task)
    if step.deletes == "field" and task.place in state.existing - state.empty:
        return state.with_record(task.place, needs_purge=True)
    return _dropped(state, task.place) if step.deletes == "table" else state


def _recorded(state: State, task: Task, attribute: str) -> State:
    for place in set(task.places).difference(state.passed_by(task)):
        record = state.history_of(place)
        assert record is not None
        steps = {attribute: {**getattr(record, attribute), task.key: str(task.step)}}
        if place in state.records:
            state = state.with_record(place, **steps, running=None, failed=_lasting_errors(record, task))
        else:
            state = state.with_folder(dropped={**state.folder.dropped, place.name: record.replace(**steps)})
    return state


def _lasting_errors(record: TableRecord, ended: Task) -> dict[str, str]:
    """Return the recorded errors to keep when the task `ended` ends: those of other steps that wait for `finish`."""
    return {key: error for key, error in record.failed.items() if key in record.waiting and key != ended.key}


def _created(folder: Folder, state: State, task: Task) -> State:
    place, name = task.place, folder.names[task.file]
    # The steps of a dropped table of this name stay done.
    earlier = state.folder.dropped.get(place.name) or TableRecord(folder.name, place.name)
    record = earlier.replace(
        position=Position(folder.names[: task.file + 1], task.file, min(task.file, state.folder.position.finished)),
        adoption=name if task.kind is Kind.ADOPT else "",
        is_closed=task.kind is Kind.STEP and task.file < state.folder.initial,
    )
    state = state.with_folder(created={place.name: name, **state.folder.created})
    return state.replace(records={**state.records, place: record})


def _dropped(state: State, place: TableLocation) -> State:
    record = state.records[place]
    last = TableRecord(record.folder, record.table, done=record.done, skipped=record.skipped)
    state = state.with_folder(dropped={**state.folder.dropped, place.name: last})
    state = state.replace(stopped_runs=_without(state.stopped_runs, place))
    return state.replace(records=_without(state.records, place), schemas=_without(state.schemas, place))


def announced(folder: Folder, state: State) -> State:
    """Return the state in which each table's schema lists the changes that still wait for `finish`.

    The new release may then declare these changes already. In a new database, this function also opens each table whose
    steps are all done.
    """
    # Collect the candidates for each table: the `after` steps of migrations that are in force in any table, and the
    # steps that are announced already.
    applied = max((_files_in_force(folder, record) for record in state.records.values()), default=0)
    waiting_keys = {key for record in state.records.values() for key in record.waiting}
    pending = defaultdict[TableLocation, list[Task]](list)
    for task in folder.tasks:
        if task.is_after and (task.file < applied or task.key in waiting_keys) and _is_announced(folder, state, task):
            for place in task.places:
                pending[place].append(task)

    for place, record in state.records.items():
        # A table of a new database stays closed until it has finished the initial migrations of this folder.
        if record.is_closed and record.position.finished >= min(state.folder.initial, len(folder.names)):
            state = state.with_record(place, is_closed=False)
        if is_ahead(folder, record.position):
            # The schema also announces steps of a later release, which this folder does not know and would erase. So
            # leave the schema alone, and only forget the steps that have ended.
            waiting = {key: text for key, text in record.waiting.items() if not record.has_passed(key)}
            state = state.with_record(place, waiting=waiting)
            continue
        # After a merge, a table's position returns to the migration that it lacks, while a later one may be deployed.
        in_force = _files_in_force(folder, record)
        due = [task for task in pending[place] if task.file < in_force or task.key in record.waiting]
        steps = {task.key: task.step for task in due if task.step is not None}
        # A step that stops waiting without being done was corrected or cancelled. Note its migration, so that the
        # `finish` of a later one can remove the announcement.
        for key in record.waiting:
            if key not in steps and key not in record.done:
                state = state.with_record(place, withdrawn=file_of(key))
        # Rewrite the schema only if the steps differ, because each change costs a wait for the schema leases.
        if steps.keys() != record.waiting.keys():
            # The running release may declare a rule whose step was corrected or cancelled, so that stays admitted.
            admitted = dataclasses.replace(state.schemas[place].announced, ending_refs=())
            schema = state.schemas[place].without_announcements().replace(announced=admitted)
            for step in steps.values():
                schema = step.in_names_of(schema).announce(schema)
            state = state.with_schema(schema).with_record(place, waiting={key: str(one) for key, one in steps.items()})
    return state


def _files_in_force(folder: Folder, record: TableRecord) -> int:
    """Return how many migrations have completed their `before` steps in the table of `record`.

    This can exceed the count of applied migrations, which advances only after the last early step.
    """
    files, applied, _ = record.position
    return max(applied, len(files) - 1) if files == folder.names[: len(files)] else applied


def _is_announced(folder: Folder, state: State, task: Task) -> bool:
    """Return True if the schema must list `task` as waiting for `finish`, so that a release may declare its change.

    A cancelled step stays listed until the cancelling migration is applied, because the step's release may still be
    running.
    """
    if state.is_pending(task):
        return True
    record = state.records.get(task.place) if task.places else None
    if record is None or task.key not in record.skipped or task.is_data:
        return False
    canceller = folder.canceller_of(task)
    if canceller is None or canceller.file < _files_in_force(folder, record):
        return False
    return task.key in record.waiting or canceller.file >= len(folder.names)


def with_version(folder: Folder, state: State) -> State:
    """Return `state` with a note that exactly this `folder` was applied, if all its migrations are.

    The note is `folder.version`, a checksum of the folder's steps. It lets this release start again after a later
    release has corrected one of the migrations.
    """
    if state.folder.position.applied != len(folder.names):
        return state
    others = [version for version in state.folder.versions if version != folder.version]
    return state.with_folder(versions=(*others, folder.version)[-_KEPT_VERSIONS:])


def _without[K, V](mapping: Mapping[K, V], key: K) -> dict[K, V]:
    return {one: value for one, value in mapping.items() if one != key}
