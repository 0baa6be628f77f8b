"""Back up, verify, restore and copy a database. Needs the extra `backup`, plus `s3` for S3 and `age` to encrypt.

    report = backup("tikv://pd1:2379/shop", "s3://bucket/2026-12-25")
    verify("s3://bucket/2026-12-25")
    restore("s3://bucket/2026-12-25", "embedded:///var/lib/drill")

A `store` argument is a database: a URL or an open client of any class. The functions block; in asyncio, call them with
`asyncio.to_thread`.

- A *run* is one call. It reads from a *source* and writes to a *target*. The same call resumes an interrupted run.
- A *pair* is a key with its value. Its *kind* is transactional or raw. A *span* is a key range of one kind.
- A *moment* is a point in time, given as a timestamp or a datetime.
- A *folder* holds one backup, locally or at a URL. Its *plan* is written first, and its *manifest* last.
- A *part* is a compressed file with the pairs of one span, in *blocks*. A *volume* is a subfolder of parts.
- A *follower* is a run that keeps forwarding new commits, to a standby database or to the *log* in a backup's folder.
  A log consists of *segments*, which are later merged into *bundles*, and of a *head* that lists them.
- A *marker* is a key in the target that shows an unfinished restore or copy, and which run owns it. A *restore record*
  stays afterwards. A *receipt* records what one transaction of the run has written.
- A *pass* saves, writes, deletes or checks spans in parallel, as a job of `pytikv.jobs`. Each span is a *piece*.

The example goes through the packages as follows:

1. `commands/save` fixes a timestamp, and writes the plan. `store` scans each region into blocks, `format` encodes them
   as parts, and `folder` writes the parts and the manifest. With `follow=True`, `follow` then writes the log.
2. `commands/verify` reads each file through `folder/archives`, and checks it against the manifest.
3. `commands/restore` inspects the backup and the target, and `plan` decides what to delete and to write.
   `store/writer` stores the marker, writes the blocks, checks the whole range, and removes the marker.
"""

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
