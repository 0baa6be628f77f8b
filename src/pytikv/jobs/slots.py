"""The keys and values of jobs in the store. `docs/reference/table-format.md` describes them.

A step reads its part and writes it in the transaction of its work (`Slot`). So no work is lost or done twice, and two
workers that get the same part conflict. Nobody needs a lease.

The keys are among the reserved ones, which backups and copies leave out.
"""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

from pytikv.client.txn.for_tables.access import Reader, backend_of, snapshot_at, write_all
from pytikv.client.txn.reads.restores import RESERVED_PREFIX
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import StorageError, format_key
from pytikv.jobs.errors import JobCancelled, JobFinished
from pytikv.jobs.parts import Part, Record

T = TypeVar("T")

# These keys sort after the markers and records of restores, so catalog changes and leases do not scan over them.
RECORDS: Final = RESERVED_PREFIX + b"running/job/"
_PARTS: Final = RESERVED_PREFIX + b"running/part/"
_ATTACHMENTS: Final = RESERVED_PREFIX + b"running/attachment/"
_ATTACHMENTS_IN_PAGE: Final = 16
_NO_MARKER: Final[Mapping[str, Any]] = {"operation": "job", "source": "", "spans": [], "identity": ""}
"""Added to every stored value. A restore reads each reserved key as a marker, and one without spans blocks nothing."""


def encode(one: Record | Part) -> bytes:
    """Return the value to store."""
    return _value_of(one.to_json())


def _value_of(held: Mapping[str, Any]) -> bytes:
    return json.dumps({**_NO_MARKER, "job": held}, separators=(",", ":")).encode()


def decode(key: bytes, value: bytes, read: Callable[[Mapping[str, Any]], T]) -> T:
    """Return what `read` makes of a stored value. Raises StorageError."""
    try:
        return read(json.loads(value)["job"])
    except (ValueError, TypeError, LookupError):
        raise StorageError(f"the reserved key {format_key(key)} does not belong to a job: delete it") from None


def record_key(name: str) -> bytes:
    """Return the key of a job's record."""
    return RECORDS + name.encode()


def parts_head(run: int) -> bytes:
    """Return the prefix of the keys of a job's parts."""
    return _PARTS + b"%016x/" % run


def attachments_head(run: int) -> bytes:
    """Return the prefix of the keys of a job's attachments."""
    return _ATTACHMENTS + b"%016x/" % run


async def read_attachments(txn: Reader, run: int) -> AsyncIterator[bytes]:
    """Yield what `Slot.attach` has stored for a job, in the order of the parts and then of the names."""
    async for key, value in txn.scan_prefix(attachments_head(run), batch_size=_ATTACHMENTS_IN_PAGE):
        yield decode(key, value, lambda held: base64.b64decode(held["data"]))


async def read_record(txn: Reader, name: str) -> Record | None:
    """Return the record of a job, if there is one."""
    value = await txn.get(record_key(name))
    return None if value is None else decode(record_key(name), value, Record.from_json)


async def read_parts(txn: Reader, run: int) -> list[Part]:
    """Return the parts of a job, in the order of their numbers."""
    return [decode(key, value, Part.from_json) async for key, value in txn.scan_prefix(parts_head(run))]


def still_running(record: Record | None, name: str, run: int) -> Record:
    """Return the stored record of a job. Raises JobFinished or JobCancelled if the job has ended."""
    if record is None:
        raise JobFinished(name)
    if record.is_cancelled:
        raise JobCancelled(f"job {name!r} was cancelled: the work of its finished steps stays")
    if record.run != run:
        raise JobCancelled(f"job {name!r} was ended and begun anew by another program")
    return record


class Slot(NamedTuple):
    """The place of a part in the store. A step begins with `read`, and ends with `write` in the same transaction.

    In a blocking transaction, use `runtime_of(txn).run(slot.read(core_of(txn)))`.
    """

    name: str
    run: int
    number: int

    @property
    def key(self) -> bytes:
        """The key of the part."""
        return parts_head(self.run) + b"%08x" % self.number

    async def read(self, txn: AsyncTransaction) -> Part:
        """Return the part, which another worker may have advanced, finished or shortened. Raises JobCancelled."""
        value = await (txn.get_for_update(self.key) if txn.is_pessimistic else txn.get(self.key))
        if value is not None:
            return decode(self.key, value, Part.from_json)
        still_running(await read_record(snapshot_at(backend_of(txn), None), self.name), self.name, self.run)
        raise JobCancelled(f"job {self.name!r} has lost a part: cancel it with `pytikv jobs cancel`, and start again")

    async def write(self, txn: AsyncTransaction, part: Part) -> None:
        """Write the part in a transaction, with the transaction's start as its `updated_ts`."""
        await write_all(txn, {self.key: encode(part._replace(updated_ts=int(txn.start_ts)))})

    async def attach(self, txn: AsyncTransaction, name: bytes, data: bytes) -> None:
        """Store up to a megabyte that only a continued job reads. Call `write` in the same transaction."""
        key = attachments_head(self.run) + b"%08x/" % self.number + name
        await write_all(txn, {key: _value_of({"data": base64.b64encode(data).decode()})})

    async def read_notes(self, txn: Reader) -> Mapping[str, Any]:
        """Return the notes of the whole job. Raises JobCancelled, JobFinished."""
        return still_running(await read_record(txn, self.name), self.name, self.run).notes

    async def write_notes(self, txn: AsyncTransaction, notes: Mapping[str, Any]) -> None:
        """Replace the notes of the whole job. The steps of different parts then conflict, so do this rarely."""
        record = still_running(await read_record(txn, self.name), self.name, self.run)
        await write_all(txn, {record_key(self.name): encode(record._replace(notes=notes))})
