"""Back up, verify, restore and copy everything in a store. Needs the extra `backup`, `s3` for S3, `age` to encrypt.

    report = backup("tikv://pd1:2379/shop", "s3://bucket/2026-12-25")
    verify("s3://bucket/2026-12-25")
    restore("s3://bucket/2026-12-25", "embedded:///var/lib/drill")

A store is a URL or an open client of any class. The functions block; in asyncio, call them with `asyncio.to_thread`.
"""

from __future__ import annotations

from pytikv.errors import ConfigError

try:
    from pytikv.backup.commands.copy import copy
    from pytikv.backup.commands.listing import list_backups, prune_backups
    from pytikv.backup.commands.restore import restore
    from pytikv.backup.commands.save import backup
    from pytikv.backup.commands.verify import verify
    from pytikv.backup.errors import (
        BackupDamaged,
        BackupError,
        ChangesLost,
        PartsLost,
        Paused,
        RangeChanged,
        TakenOver,
        VerifyFailed,
    )
    from pytikv.backup.follow_options import Follow
    from pytikv.backup.job import Report
    from pytikv.backup.listing import BackupInfo
    from pytikv.backup.markers import Unfinished
    from pytikv.backup.store.marking import unfinished
except ModuleNotFoundError as error:
    if error.name not in ("fsspec", "msgspec", "zstandard"):
        raise
    raise ConfigError(f'backups need {error.name}: run pip install "pytikv[backup]"') from None

__all__ = [
    "BackupDamaged",
    "BackupError",
    "BackupInfo",
    "ChangesLost",
    "Follow",
    "PartsLost",
    "Paused",
    "RangeChanged",
    "Report",
    "TakenOver",
    "Unfinished",
    "VerifyFailed",
    "backup",
    "copy",
    "list_backups",
    "prune_backups",
    "restore",
    "unfinished",
    "verify",
]
