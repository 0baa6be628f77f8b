"""The validated arguments of a call: `Scope` for all operations, and `RestoreRequest` for a restore.

Both classes check their fields when they are created. The public functions document the fields.
"""

import dataclasses
import os
from collections.abc import Mapping, Sequence
from typing import Any, Final

from pytikv.backup.moments import LogMoment, check_log_moment
from pytikv.backup.spans import Kind, check_kind, chosen_range
from pytikv.client.base import ConnectTarget
from pytikv.client.watch.options import check_flag
from pytikv.errors import InvalidArgument, WrongType
from pytikv.types import KeyRange

Location = str | os.PathLike[str]

JOBS: Final = 4


@dataclasses.dataclass(frozen=True, kw_only=True)
class Scope:
    """The key range and kind that a run covers, and its speed limits. `Job` validates `rate` and `jobs`."""

    prefix: bytes | None = None
    start: bytes | None = None
    end: bytes | None = None
    kind: Kind | None = None
    rate: float | None = None
    jobs: int = JOBS

    def __post_init__(self) -> None:
        chosen_range(self.prefix, self.start, self.end)
        check_kind(self.kind)

    @property
    def keys(self) -> KeyRange:
        """The selected range."""
        return chosen_range(self.prefix, self.start, self.end)

    def check_replace(self) -> None:
        """Raise InvalidArgument if an empty prefix or end would remove the limit of the range that is replaced."""
        for name, key in (("prefix", self.prefix), ("end", self.end)):
            if key == b"":
                raise InvalidArgument(
                    f"{name} is empty, so replace=True would delete keys without a limit: if that is intended, leave "
                    f"{name} out"
                )


@dataclasses.dataclass(frozen=True, kw_only=True)
class RestoreRequest:
    """The arguments of `restore`. The command line validates them this way before it asks for confirmation."""

    source: Location
    store: ConnectTarget
    scope: Scope
    start_over: bool = False
    storage_options: Mapping[str, Any] | None = None
    tables: Sequence[str] | None = None
    rename: Mapping[str, str] | None = None
    replace: bool = False
    skip_damaged: bool = False
    identity: Location | None = None
    allow_partial: bool = False
    to: LogMoment | None = None

    def __post_init__(self) -> None:
        _check_names(self.tables, self.rename)
        scope = self.scope
        if self.names and (scope.start is not None or scope.end is not None or scope.kind == "raw"):
            raise InvalidArgument("a table is restored as a whole, so give no start, end or kind with it")
        check_flag("replace", self.replace)
        # With tables, the prefix only says which table of a name is meant.
        if self.replace and not self.names:
            scope.check_replace()
        check_flag("skip_damaged", self.skip_damaged)
        check_flag("allow_partial", self.allow_partial)
        check_log_moment(self.to)

    @property
    def names(self) -> dict[str, str]:
        """Maps each table's name in the backup to its name in the target. Empty if a key range is restored."""
        return {name: name for name in self.tables or ()} | dict(self.rename or {})


def _check_names(tables: Sequence[str] | None, rename: Mapping[str, str] | None) -> None:
    """Raise WrongType or InvalidArgument if the argument `tables` or `rename` of `restore` is invalid."""
    if tables is not None and (not isinstance(tables, (list, tuple)) or not all(isinstance(t, str) for t in tables)):
        raise WrongType(f"tables must be a list of names, such as ['user'], not {tables!r}")
    if rename is not None and (not isinstance(rename, Mapping) or not all(isinstance(n, str) for n in rename.values())):
        raise WrongType(f"rename must map names to new names, not {rename!r}")
    if tables is not None and not tables:
        raise InvalidArgument("tables is empty: name a table, or leave the argument out to restore everything")
    for name in rename or ():
        if name not in (tables or ()):
            raise InvalidArgument(f"rename has {name!r}, which is not among the tables to restore: add it to tables")
