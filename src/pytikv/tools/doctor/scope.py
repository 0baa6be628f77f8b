"""What the user expects of a database, given as options. The checks of maintenance tasks compare against it."""

from __future__ import annotations

import dataclasses
import functools
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

if TYPE_CHECKING:
    from pytikv.backup.commands.listing import Survey
    from pytikv.model import Table


class BackupFolder:
    """A folder that should have a complete backup younger than `max_age_s`. Raises ConfigError without the extra."""

    def __init__(self, root: str, max_age_s: float) -> None:
        # The import is here because backups need an extra.
        from pytikv.backup.commands.listing import survey_backups
        from pytikv.backup.folder.folders import without_secrets

        self.name = without_secrets(root)[0] if "://" in root else root
        self.max_age_s = max_age_s
        self._list = functools.partial(survey_backups, root)
        self._listing: SharedFuture[Survey] | None = None

    async def backups(self, rt: Runtime) -> Survey:
        """List the backups. If an earlier call timed out, wait for its listing instead of starting another."""
        if self._listing is None:
            self._listing = SharedFuture()
            # Use a daemon thread, so that a folder that hangs cannot keep the process from exiting.
            threading.Thread(target=self._settle, args=(self._listing,), name="list backups", daemon=True).start()
        listing = self._listing
        try:
            return await rt.wait(listing, None)
        finally:
            if listing.done():
                self._listing = None

    def _settle(self, listing: SharedFuture[Survey]) -> None:
        try:
            listing.set_result(self._list())
        except Exception as error:
            listing.set_exception(error)


@dataclasses.dataclass(frozen=True, slots=True)
class Scope:
    """What the user expects of a database.

    Attributes:
        tables: The declared tables by their labels. With None, only the stored schemas are examined.
        module: The module that declares them, as `--tables` takes it.
        backups: The folder of the backups, or None if they are not to be checked.
        life_time_s: How long garbage collection keeps old versions.
    """

    tables: Mapping[str, Table[Any]] | None = None
    module: str = "MODULE"
    backups: BackupFolder | None = None
    life_time_s: float = 600.0
