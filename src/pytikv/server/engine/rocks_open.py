"""Open RocksDB: lock its directory, and decide what recovery may drop from a damaged log.

After a power failure, the log contains what was flushed and any part of the rest: it may be truncated, or end with
zeros or garbage. RocksDB's *point-in-time* recovery keeps everything before the first damage. (It cannot detect a log
that ends exactly between two records.) But if an old part of the log is damaged, this recovery silently drops durable
writes. So a store is first opened in the mode that accepts no damage. If that fails, the flushed writes are compared
with those before the damage (`DurableMark`):

* If all durable writes are there, the store is opened in point-in-time mode.
* If durable writes are lost, opening fails with `sync`, and the files stay as they are. The same holds for a log that
  is missing or ends too early.
* Without `sync`, the store is opened in point-in-time mode, and a warning reports the loss.
"""

import logging
import os
import re
import zlib
from pathlib import Path
from typing import Any, Final

from rocksdict import AccessType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Options, Rdict

from pytikv._support import files
from pytikv._support.interrupts import pass_interrupt
from pytikv.errors import StorageError
from pytikv.rt.locks import mutex
from pytikv.server.engine.interface import CFS, Buffers
from pytikv.server.engine.rocks_views import is_damage, with_file_names

_log = logging.getLogger("pytikv.server.engine")

_SHORT_LOG: Final = "the log is missing or ends early"
LOCK_FILE: Final = "pytikv.lock"


def _options(cache: Cache, recovery: DBRecoveryMode, buffers: Buffers) -> Options:
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.create_missing_column_families(True)
    options.set_wal_recovery_mode(recovery)
    options.set_paranoid_checks(True)
    options.set_compression_type(DBCompressionType.lz4())
    options.set_write_buffer_size(buffers.write_bytes)
    options.set_max_total_wal_size(4 * buffers.write_bytes)
    options.set_keep_log_file_num(2)
    options.set_max_background_jobs(2)
    # Deletions slow down scans, so they are compacted early.
    options.add_compact_on_deletion_collector_factory(0, 0, 0.5)
    table = BlockBasedOptions()
    table.set_bloom_filter(10, False)
    table.set_block_cache(cache)
    options.set_block_based_table_factory(table)
    return options


def _open(path: str, recovery: DBRecoveryMode, buffers: Buffers, **access: Any) -> Rdict:
    cache = Cache(buffers.cache_bytes)
    return Rdict(
        path, _options(cache, recovery, buffers), {cf: _options(cache, recovery, buffers) for cf in CFS}, **access
    )


def _last_sequence(path: str, recovery: DBRecoveryMode) -> int:
    """Return the last write that this recovery mode would keep, without changing the store. Raises like RocksDB."""
    return _open(path, recovery, Buffers(), access_type=AccessType.read_only()).latest_sequence_number()


def open_rocks(path: str, mark: DurableMark, buffers: Buffers, *, sync: bool) -> Rdict:
    """Open or create the database at `path`, and update its mark.

    Raises StorageError with `sync` if durable writes are lost. Also raises rocksdict's exceptions.
    """
    undamaged = DBRecoveryMode.absolute_consistency()
    try:
        # After a real opening, RocksDB would ignore a missing log that is put back. So the check only reads.
        if sync and mark.found is not None and _last_sequence(path, undamaged) < mark.found:
            raise _refusal(path, _SHORT_LOG)
        db = _open(path, undamaged, buffers)
    except StorageError:
        raise
    except Exception as error:
        if not is_damage(error):
            raise
        db = _open_damaged(path, mark.found, str(error), buffers, sync=sync)
    else:
        if mark.found is not None and db.latest_sequence_number() < mark.found:
            _log.warning("%s", _loss(path, _SHORT_LOG))
    # Recovery has made everything durable.
    mark.move(db.latest_sequence_number(), sync=True)
    return db


def _open_damaged(path: str, durable: int | None, damage: str, buffers: Buffers, *, sync: bool) -> Rdict:
    point_in_time = DBRecoveryMode.point_in_time()
    reached = _last_sequence(path, point_in_time)
    if durable is None or reached < durable:
        # Without a mark, a torn last record is taken for a write that was never confirmed.
        if sync and (durable is not None or not _ends_at(path, reached)):
            raise _refusal(path, damage)
        if durable is not None:
            _log.warning("%s", _loss(path, damage))
    return _open(path, point_in_time, buffers)


def _ends_at(path: str, reached: int) -> bool:
    """Return whether only a torn record follows the write `reached`."""
    try:
        return _last_sequence(path, DBRecoveryMode.tolerate_corrupted_tail_records()) == reached
    except Exception:
        return False


def _refusal(path: str, damage: str) -> StorageError:
    return StorageError(
        f"{_loss(path, damage)}. Restore a copy, or open the store once with sync=off (pytikv serve --no-sync) to "
        "keep what was written before the damage and remove the rest"
    )


def _loss(path: str, damage: str) -> str:
    return f"corrupted data in {path}, durable writes are lost: {with_file_names(damage, path)}"


_NAMES_OF_ROCKSDB: Final = re.compile(
    r"CURRENT|LOG(\.old(\..*)?)?|IDENTITY|(OPTIONS|MANIFEST)-\d+(\.dbtmp)?|\d+\.(log|sst|ldb|blob|dbtmp)"
)


def refuse_foreign_files(directory: str) -> None:
    """Raise StorageError if a new store would take another program's files for its own, and replace or delete them."""
    try:
        names = sorted(os.listdir(directory))
    except OSError, ValueError:
        # The directory is still to be created, and that reports any problem.
        return
    # Every release has left its lock file. RocksDB's own files could be those of another program's database.
    if any(name in (LOCK_FILE, _MARK_FILE) for name in names):
        return
    for name in filter(_NAMES_OF_ROCKSDB.fullmatch, names):
        raise StorageError(
            f"{directory} is not a pytikv store, and a new store there would replace or delete the file {name}. "
            f"Nothing was changed. "
            f"Give the store a directory of its own. If a store has only lost its file {LOCK_FILE}, create that file "
            f"empty"
        )


# --- durable mark -----------------------------------------------------------------------------------------------------
# A file beside the log that stores how far the writes of a store are known to be on disk.
#
# Recovery uses this sequence number when the log is damaged. Writes after the mark were never confirmed as durable, so
# a power failure may have torn them. Damage before the mark has destroyed durable writes.
#
# The mark is written after each flush but synced only when the store is opened, because a second sync would double the
# cost of a write. After a power failure the mark may be older than the last flush, never newer.

_MARK_FILE: Final = "pytikv.durable"
_MAX_BYTES: Final = 32


class DurableMark:
    """The mark of one store. Thread-safe. The constructor raises OSError."""

    def __init__(self, directory: str) -> None:
        # The lock is needed because the descriptor's number may belong to another file after `close`.
        self._lock = mutex()
        self._fd = files.open_descriptor(os.path.join(directory, _MARK_FILE))
        text = files.read_start(self._fd, _MAX_BYTES).strip()
        self.found = int(text) or None if text.isdigit() else None
        """The mark of the last run, or None if there is none (older versions wrote no mark)."""

    def move(self, sequence: int, *, sync: bool = False) -> None:
        """Record that all writes up to `sequence` are on disk. With `sync`, do so durably."""
        try:
            with self._lock:
                if self._fd >= 0:
                    files.write_start(self._fd, b"%020d\n" % sequence)
                    if sync:
                        os.fsync(self._fd)
        except OSError:
            # An error is ignored: the write has succeeded, and an old mark only weakens the check.
            pass_interrupt()

    def close(self) -> None:
        """Close the file. Idempotent."""
        with self._lock:
            if self._fd >= 0:
                os.close(self._fd)
                self._fd = -1


# --- manifest seal ----------------------------------------------------------------------------------------------------
# A file beside RocksDB's MANIFEST, its list of data files, that stores how much of that list is known to be on disk.
#
# RocksDB takes a damaged end of the list for a write that a power failure has torn. It then opens without the data
# files that were listed there, and deletes them. So the list is compared with its seal before RocksDB sees it.
#
# A MANIFEST only grows, and each opening begins one with a new name. So an old seal, as after a crash or a run of an
# earlier version, only weakens the check.

_SEAL_FILE: Final = "pytikv.manifest"
_SEAL: Final = re.compile(r"(MANIFEST-\d+) (\d+) (\d+)")
"""The name, the sealed size, and the CRC-32 of these bytes."""


def check_manifest(directory: str) -> None:
    """Raise StorageError if RocksDB would forget data files of the store. Also raises OSError."""
    folder = Path(directory)
    current = _text_of(folder / "CURRENT")
    if not current and any(folder.glob("*.sst")):
        raise StorageError(
            f"corrupted data in {directory}: the file CURRENT is empty or missing. Nothing was changed. Restore a "
            "copy, or write a line with the name of the newest MANIFEST file into it"
        )
    seal = _SEAL.fullmatch(_text_of(folder / _SEAL_FILE))
    if seal is None or seal[1] != current:
        return
    size, checksum = int(seal[2]), int(seal[3])
    if zlib.crc32((folder / current).read_bytes()[:size]) != checksum:
        raise StorageError(
            f"corrupted data in {directory}: {current}, the list of data files, is damaged. Nothing was changed. "
            f"Restore a copy. To see what is left, copy the directory, delete {_SEAL_FILE} in the copy and open that, "
            "which removes the data that is no longer listed"
        )


class ManifestSeal:
    """Writes the seal of an open store. Thread-safe. The constructor raises OSError."""

    def __init__(self, directory: str) -> None:
        folder = Path(directory).absolute()
        self._lock = mutex()
        self._path = folder / _SEAL_FILE
        self._manifest = folder / _text_of(folder / "CURRENT")
        self._size = 0
        self._checksum = 0
        self.renew()

    def renew(self) -> None:
        """Seal what RocksDB has added to the list, which it does only when its data files change."""
        try:
            with self._lock:
                if os.stat(self._manifest).st_size > self._size:
                    self._extend()
        except OSError:
            # The data is safe, and the old seal remains true.
            pass_interrupt()

    def _extend(self) -> None:
        with files.open_to_sync(self._manifest) as manifest:
            manifest.seek(self._size)
            added = manifest.read()
            # RocksDB may not have synced these bytes yet, and the seal must not reach the disk before them.
            os.fsync(manifest.fileno())
        self._size, self._checksum = self._size + len(added), zlib.crc32(added, self._checksum)
        draft = self._path.with_suffix(".draft")
        draft.write_text(f"{self._manifest.name} {self._size} {self._checksum}\n", "ascii", newline="\n")
        files.replace(draft, self._path)


def _text_of(path: Path) -> str:
    try:
        return path.read_text("ascii", "replace").strip()
    except FileNotFoundError:
        return ""
