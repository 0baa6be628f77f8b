# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""`Migrations`: a folder of migration files, and the calls that write and run them."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Coroutine, Iterable, Mapping
from concurrent.futures import Executor
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypedDict, Unpack, overload

# `model.Table` is imported at its first use. `status` does not need it, but `get_type_hints` must find it.
from pytikv import model
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.client.txn.state.nesting import check_write
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.errors import shown
from pytikv.model.migrations.files import load, log_warnings, split_at
from pytikv.model.migrations.runner.declared_prefixes import warn_of_prefixes
from pytikv.model.migrations.runner.planning import Command
from pytikv.model.migrations.runner.status import MigrationStatus, StepStatus, status_of
from pytikv.model.migrations.runner.stopped_runs import AGAIN
from pytikv.model.migrations.runner.store import folder_and_state
from pytikv.model.migrations.runner.tasks import Folder, skip_name
from pytikv.model.storage.dispatch import in_client, listed
from pytikv.model.storage.walk import Pace, Progress

if TYPE_CHECKING:
    from pytikv.model.migrations.runner.loop import Options

logger: Final = logging.getLogger("pytikv")


class RunOptions(TypedDict, total=False):
    """The options of `apply` and `finish`."""

    dry_run: bool
    skip: Iterable[str]
    on_plan: Callable[[list[StepStatus]], object] | None
    on_progress: Callable[[StepStatus, Progress], object] | None
    on_wait: Callable[[str | None], object] | None
    batch: int
    jobs: int
    rate: float | None
    executor: Executor | None


class Migrations:
    """A folder of migrations: one sequence for all tables of a repository. Each call reads the folder again.

    Run `apply` before each deployment and `finish` after it, in every environment. Both can be repeated after an
    interruption, and any number of processes may call them at once: one does the work, and the others wait for it.

    Declare the tables before these calls. They then log a warning if a table has another prefix than in the
    migrations, if `finish` makes it unusable, or if its class rejects one of the first rows, or changes that row's key
    or indexed values.
    """

    def __init__(self, folder: str | os.PathLike[str]) -> None:
        if not isinstance(folder, (str, os.PathLike)) or folder == "":
            raise WrongType(f"Migrations needs the path of a folder, not {folder!r}")
        self.folder = Path(folder).absolute()

    def __repr__(self) -> str:
        return f"Migrations({str(self.folder)!r})"

    def make(
        self,
        tables: Iterable[model.Table[Any]],
        name: str,
        *,
        renames: Mapping[str, str] | None = None,
        drops: Iterable[str] = (),
        values: Mapping[str, object] | None = None,
        empty: bool = False,
        from_store: TransactionClient | None = None,
    ) -> Path | None:
        """Compare tables with the migrations, and write the next one. Return its path, or None if nothing has changed.

        Only `from_store` needs a database. Pass the tables of all services. Raises SchemaError for a change that a
        migration cannot make, and for one that needs an answer in these arguments:

        Args:
            tables: The declared tables.
            name: What follows the number in the migration's name.
            renames: The new names of fields, as in `{"user.mail": "email"}`.
            drops: The fields and tables whose data may be deleted, as in `["user.credit"]`.
            values: For a new required field, its value in the stored rows. For a required field that is dropped, its
                value in the rows that the new release inserts.
            empty: Write a migration without steps: for your own steps, or to mark a release that needs all earlier
                data migrations to be finished.
            from_store: A blocking client. The migration then only creates the tables that the folder lacks, with the
                schemas that their first writes have stored. A second call writes the changes of the classes.
        """
        from pytikv.model.migrations.make import make

        return make(
            self.folder, tables, name, renames=renames, drops=drops, values=values, empty=empty, from_store=from_store
        )

    def squash(self, file: str) -> Path:
        """Write one migration that replaces those up to `file`, such as "0040_orders", and return its path.

        It needs no database, and deletes nothing. New databases start from the squashed migration, and get the same
        schemas. Delete the replaced ones when all databases, and all backups that you may restore, have finished them.

        The squashed migration has no `Run` step, so each of those gets a warning. Raises SchemaError if a replaced
        migration computes a prefix, or if a later one names one of their steps.
        """
        from pytikv.model.migrations.squash import squash

        squashed = squash(self.folder, file)
        for text in squashed.warnings:
            logger.warning("%s", text)
        return squashed.path

    @overload  # generated
    def apply(
        self, db: TransactionClient, *, to: str | None = None, stopped: bool = False, **options: Unpack[RunOptions]
    ) -> list[StepStatus]: ...
    @overload
    def apply(
        self, db: AsyncTransactionClient, *, to: str | None = None, stopped: bool = False, **options: Unpack[RunOptions]
    ) -> Coroutine[Any, Any, list[StepStatus]]: ...
    def apply(self, db: Any, *, to: str | None = None, stopped: bool = False, **options: Unpack[RunOptions]) -> Any:
        """Run the steps in `before`, ahead of a deployment. Return the steps that this call has done.

        The old release goes on working. On a new database, and with `stopped=True` when no old release runs, this also
        does the work of `finish`. A database that has later migrations stays as it is.

        `to` names the last migration to apply, such as "0001_initial". If the database has passed it, nothing is done.
        A step that a later migration cancels is skipped, except that a new database gets exactly the schemas of `to`.

        With `dry_run=True`, nothing is written, and the result has the steps that are due. `on_plan` gets these before
        the first change. `on_progress` is called during a step, and at its end with `position` None. `on_wait` gets a
        description when the call begins to wait for other processes, and None when that wait ends. `skip` names data
        migrations that this database must leave out for good, such as "0002_cents.to_cents", even if they were edited
        or added later. `batch`, `jobs`, `rate` and `executor` are those of `Table.build_index`.

        Raises SchemaError before any change if the call would break one of the principles of migrations, which the
        message names. Raises SchemaError too if rows break a new constraint, which is then no longer enforced. Other
        errors of data migrations are raised as they are.

        After an interruption of `stopped=True`, a call without it raises SchemaError. So does a call that resumes
        the run after a converted row was written. Its message says how to convert the rows again. If the results are
        up to date, give `skip` the name of the step with the suffix `_again` instead.
        """
        return self._run(db, "stopped" if _flag("stopped", stopped) else "apply", dict(options), to)

    @overload  # generated
    def finish(self, db: TransactionClient, **options: Unpack[RunOptions]) -> list[StepStatus]: ...
    @overload
    def finish(
        self, db: AsyncTransactionClient, **options: Unpack[RunOptions]
    ) -> Coroutine[Any, Any, list[StepStatus]]: ...
    def finish(self, db: Any, **options: Unpack[RunOptions]) -> Any:
        """Run the steps in `after` of the applied migrations, when the old release has stopped and will not return.

        These are backfills, tightenings, drops, and the end of an adoption. The options, the result and the errors are
        those of `apply`. If the only unfinished migrations are not applied yet, it raises SchemaError.
        """
        return self._run(db, "finish", dict(options))

    @overload  # generated
    def status(self, db: TransactionClient) -> list[MigrationStatus]: ...
    @overload
    def status(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, list[MigrationStatus]]: ...
    def status(self, db: Any) -> Any:
        """Return the state of each migration in the database. Writes nothing.

        Raises SchemaError if a finished step was edited, or if another folder owns a table.
        """
        return in_client(db, _status, self._loaded())

    def _loaded(self, target: object = None) -> Folder:
        if target is None:
            folder = Folder(load(self.folder))
        elif isinstance(target, str):
            folder = Folder(*split_at(load(self.folder), target.removesuffix(".py")))
        else:
            raise WrongType(f"to needs the name of a migration, such as '0001_initial', not {shown(target)}")
        if not folder.names:
            logger.warning("%s has no migrations. Are they part of your package or image?", self.folder)
        log_warnings(folder.migrations)
        warn_of_prefixes(folder.places)
        return folder

    def _run(self, db: object, command: Command, given: dict[str, Any], target: object = None) -> Any:
        if not isinstance(db, (TransactionClient, AsyncTransactionClient)):
            raise WrongType(f"the first argument must be a transaction client, not {type(db).__name__}")
        # `status` does not need the runner, whose import would take an eighth of the time of `pytikv schema status`.
        from pytikv.model.migrations.runner.calls import run_async, run_blocking

        folder = self._loaded(target)
        options = _checked(folder, command, given)
        if folder.places and not options.dry_run:
            check_write(backend_of(core_of(db)), "a migration", folder.name)
        if isinstance(db, TransactionClient):
            return run_blocking(db, folder, options)
        return run_async(db, folder, options)


async def _status(db: AsyncTransactionClient, folder: Folder) -> list[MigrationStatus]:
    if not folder.places:
        return [MigrationStatus(name, "finished") for name in folder.names]
    needed, state = await folder_and_state(db, folder)
    return status_of(needed, state, is_behind_squash=needed is not folder)


def _flag(name: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise WrongType(f"{name} must be True or False, not {shown(value)}")
    return value


def _checked(folder: Folder, command: Command, given: dict[str, Any]) -> Options:
    from pytikv.model.migrations.runner.loop import Options

    for name, value in given.items():
        if name not in RunOptions.__optional_keys__:
            raise WrongType(f"there is no option {name!r}, only {', '.join(sorted(RunOptions.__optional_keys__))}")
        if name.startswith("on_") and value is not None and not callable(value):
            raise WrongType(f"{name} must be a function, not {type(value).__name__}")
    skip = listed("skip", given.pop("skip", ()))
    known = {name + suffix for name in filter(None, map(skip_name, folder.tasks)) for suffix in ("", AGAIN)}
    for name in skip:
        # The database may still need a migration that was squashed.
        may_be_replaced = any(one.replaced for one in folder.migrations) and not str(name).startswith(folder.names)
        if not may_be_replaced and not (isinstance(name, str) and name in known):
            raise InvalidArgument(f"cannot skip {name!r}: name a data migration, as in 0002_cents.to_cents")
    dry_run = _flag("dry_run", given.pop("dry_run", False))
    on_plan, on_progress, on_wait = (given.pop(name, None) for name in ("on_plan", "on_progress", "on_wait"))
    return Options(command, Pace(**given), skip, dry_run, on_plan, on_progress, on_wait)
