"""Check that the parent of a reference exists. It may belong to another folder, or have no migrations."""

from collections.abc import Iterator, Sequence

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.model.migrations.files import replay
from pytikv.model.migrations.runner.catalog_rows import parent_of
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task
from pytikv.model.migrations.steps.references import AddReference
from pytikv.model.migrations.steps.tables import CreateTable
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.definition.schema import Reference, StoredSchema


def refuse_unfit_parent(schema: StoredSchema, ref: Reference, parent: CatalogRow) -> None:
    """Raise SchemaError unless `parent` is the catalog row of a table to which `ref` of `schema` can refer."""
    if len(parent.rows.get("fields", ())) != len(ref.fields):
        raise schema.error(
            f"the database has no table {ref.parent!r} whose key fits {', '.join(ref.fields)}. If another folder "
            "creates it, apply that folder first; if that folder needs tables of this one, create them before with "
            "--to. Otherwise add it to this folder with pytikv schema make NAME --tables MODULE, or create it without "
            "migrations with pytikv table store-schema"
        )


async def refuse_missing_parents(
    db: AsyncTransactionClient, folder: Folder, state: State, tasks: Sequence[Task]
) -> None:
    """Raise SchemaError if `tasks` would open a new table whose parent neither the folder nor the database has.

    The table would accept writes, and nothing would enforce its reference.
    """
    added = set(_parents_of_new_tables(state, tasks))
    if not added:
        return
    snapshot = await db.snapshot()
    # A reference that a later step drops needs no parent.
    for schema in replay(folder.migrations).values():
        for ref in schema.refs:
            parent = parent_of(schema, ref)
            if (schema.name, ref.parent) in added and parent not in folder.places:
                refuse_unfit_parent(schema, ref, CatalogRow.decode(await snapshot.get(parent.catalog_key)))


def _parents_of_new_tables(state: State, tasks: Sequence[Task]) -> Iterator[tuple[str, str]]:
    """Yield the names of the child and the parent for each reference that `tasks` give to a new table."""
    for task in tasks:
        if task.kind not in (Kind.STEP, Kind.ADOPT) or state.existing.issuperset(task.places):
            continue
        if isinstance(task.step, CreateTable):
            yield from ((task.step.table, ref.parent) for ref in task.step.schema.refs)
        elif isinstance(task.step, AddReference):
            yield task.step.table, task.step.reference.parent
