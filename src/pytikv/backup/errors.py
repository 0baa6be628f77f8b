"""The errors of backups. Errors of the store are raised as the clients raise them."""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.backup.spans import Span
from pytikv.errors import Outcome, TikvError


class BackupError(TikvError):
    """A folder or a store was refused, or a file could not be read or written."""

    _quotes_values = False


class BackupDamaged(BackupError):
    """A file of a backup is missing or is not what was written."""


class PartsLost(BackupDamaged):
    """A restore with `skip_damaged` has finished without some files.

    Attributes:
        lost: The ranges of damaged parts, each with `kind`, `start` and `end`. They got only the keys of the log.
        tables: The names of the tables that have lost keys.
        prefixes: For each of these names, the prefixes of the tables.
        problems: What is wrong with each file.
        pairs: The number of pairs that were restored.
        unknown: What else the result may lack, because a manifest or a file of the log is damaged.
    """

    outcome = Outcome.UNDETERMINED

    def __init__(
        self,
        message: str = "",
        *,
        lost: Sequence[Span] = (),
        tables: Sequence[str] = (),
        problems: Sequence[str] = (),
        pairs: int = 0,
        unknown: Sequence[str] = (),
    ) -> None:
        super().__init__(message)
        self.lost = list(lost)
        self.tables = list(tables)
        self.prefixes: dict[str, list[bytes]] = {}
        self.problems = list(problems)
        self.pairs = pairs
        self.unknown = list(unknown)


class ChangesLost(BackupError):
    """A backup, copy or follower would have a gap, for example after a range delete. It must start over."""


class Paused(BackupError):
    """`Follow.pause` has ended a backup or a copy where it was. The same call with a new `Follow` continues."""


class RangeChanged(BackupError):
    """Another program has written into the range of an unfinished restore or copy."""


class TakenOver(BackupError):
    """Another restore, copy or follower has taken over the range or the log, so this run has stopped."""


class VerifyFailed(BackupError):
    """`verify` found damage or differences. `problems` describes the first 100, and `count` is the number of all."""

    def __init__(self, message: str = "", *, problems: Sequence[str] = (), count: int = 0) -> None:
        super().__init__(message)
        self.problems = list(problems)
        self.count = count
