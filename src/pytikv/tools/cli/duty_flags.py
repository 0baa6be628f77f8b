"""The options with which `doctor` and `maintain` are told what to expect of a store."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Annotated, Final

import typer

from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.table.modules import TablesOption, by_name, declarations, refuse_ambiguous

if TYPE_CHECKING:
    from pytikv.tools.doctor.scope import Scope

_BACKUP_AGE_S: Final = 26 * 3600.0

LifeTimeOption = Annotated[
    float,
    typer.Option(
        ge=0, le=10 * 365 * 86_400, description="Seconds to keep old versions. Must exceed the longest transaction."
    ),
]


@dataclasses.dataclass(frozen=True)
class DutyFlags:
    """The options as they were given."""

    tables: TablesOption = None
    backups: Annotated[
        str | None, typer.Option(metavar="FOLDER", description="Check that this folder has a recent backup.")
    ] = None
    backup_age: Annotated[
        float | None, typer.Option(ge=1, description="How old the newest backup may be. Default: 26h.")
    ] = None
    life_time: LifeTimeOption = 600.0

    def scope(self, *, for_sweeps: bool = False) -> Scope:
        """Import the tables, and return the scope. Raises Failure, and ConfigError if an extra is missing."""
        from pytikv.tools.doctor.scope import BackupFolder, Scope

        if self.backups == "":
            raise Failure("--backups is empty", advice="name the folder that holds the backups", code=USAGE)
        if self.backups is None and self.backup_age is not None:
            raise Failure("--backup-age needs --backups", code=USAGE)
        scope = Scope(life_time_s=self.life_time)
        if self.backups is not None:
            scope = dataclasses.replace(scope, backups=BackupFolder(self.backups, self.backup_age or _BACKUP_AGE_S))
        if self.tables:
            declared = declarations(self.tables)
            if for_sweeps:
                expiring = [table for table in declared if table.schema.expires is not None]
                refuse_ambiguous(self.tables, declared, by_name(expiring))
            scope = dataclasses.replace(scope, tables=by_name(declared), module=self.tables)
        return scope
