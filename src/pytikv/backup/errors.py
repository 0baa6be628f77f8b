"""The errors of backups. Database errors pass through unchanged."""

from collections.abc import Sequence

from pytikv.backup.spans import Span
from pytikv.errors import Outcome, TikvError


class BackupError(TikvError):
    """A backup operation has refused its folder or database, or could not read or write a file."""

    _quotes_values = False


class BackupDamaged(BackupError):
    """A file of a backup is missing or corrupt."""


class PartsLost(BackupDamaged):
    """A restore with `skip_damaged` has finished, but has skipped some damaged files.

    Attributes:
        lost: The ranges of the damaged parts, each with `kind`, `start` and `end`. In these ranges, only the changes
            in the backup's log were restored.
        tables: The names of the tables that have lost keys.
        prefixes: For each of these names, the key prefixes of the tables with that name.
        problems: What is wrong with each file.
        pairs: The number of key-value pairs that were restored.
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
    """A backup or copy would miss some changes, for example after a range delete. It must be started again."""


class Paused(BackupError):
    """`Follow.pause` has suspended a backup or a copy. To resume it, repeat the call with a new `Follow`."""


class RangeChanged(BackupError):
    """Another process has written into the range of an unfinished restore or copy."""


class TakenOver(BackupError):
    """Another restore, copy or follower has taken over the range or the log, so this call has stopped."""


class VerifyFailed(BackupError):
    """`verify` found damage or differences. `problems` describes the first 100, and `count` is the total."""

    def __init__(self, message: str = "", *, problems: Sequence[str] = (), count: int = 0) -> None:
        super().__init__(message)
        self.problems = list(problems)
        self.count = count
