"""`restore --give-up`: abandon unfinished restores and copies, and keep the data that they have written."""

from collections.abc import Sequence

from pytikv.backup.errors import BackupError
from pytikv.backup.folder.folders import Folder
from pytikv.backup.job import Job
from pytikv.backup.markers import State, Unfinished, state_of
from pytikv.backup.plan.requests import Scope
from pytikv.backup.plan.start_plan import StartPlan
from pytikv.backup.store.marking import unfinished
from pytikv.backup.store.stores import open_store
from pytikv.backup.store.writer import Writer


def give_up(url: str, scope: Scope, tables: Sequence[str] = (), source: str | None = None) -> list[Unfinished]:
    """Abandon the restores and copies into `scope` or `tables`, and return their markers. Raises BackupError.

    With `source`, abandon only the restores from that folder.
    """
    markers = [marker for marker in unfinished(url, kind=scope.kind) if _is_selected(marker, scope, tables)]
    if not markers:
        return []
    if source is not None:
        markers = _from_folder(markers, source)
    with open_store(url, must_exist=True) as store:
        for marker in markers:
            if state_of(marker) is State.FOLLOWING:
                raise BackupError(
                    f"{store} is a standby whose initial copy is complete, so it cannot be given up: finish its copy, "
                    "or do a failover"
                )
        for marker in markers:
            Writer(store, StartPlan(marker, continues=True), Job(scope.jobs, None, None)).give_up()
    return markers


def _from_folder(markers: Sequence[Unfinished], source: str) -> list[Unfinished]:
    with Folder(source, None) as folder:
        found = [marker for marker in markers if marker.source.partition(" with --to ")[0] == str(folder)]
    if not found:
        raise BackupError(
            f"no unfinished restore comes from that folder, but there is {markers[0]}: leave out the folder to give "
            "that up"
        )
    return found


def _is_selected(marker: Unfinished, scope: Scope, tables: Sequence[str]) -> bool:
    if tables:
        return not set(tables).isdisjoint(marker.tables)
    return any(span.within(*scope.keys) for span in marker.spans)
