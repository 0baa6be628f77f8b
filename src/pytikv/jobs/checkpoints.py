r"""The keys and values of jobs in the database.

A step reads and writes the `Checkpoint` of its part in the transaction of its work. So no work is lost or done twice,
and two workers that get the same part conflict, without any lease on the part.

An unfinished job, such as an index build, stores its progress under the reserved prefix
`\xff\xffpytikv/unfinished/running/`. A job is divided into *parts*, each of which is a range of keys. Each stored value
is a JSON object whose member `job` has the data in the table below. The object's other members give it the form of a
marker with no ranges, so that restores ignore it.

* `job/NAME`: `label` has the job's name, kind, subject, unit and table. `identity` has the values that must be the same
  for a later call to continue this job. `run` is the timestamp at which the job started. `rate` is the job's speed
  limit. `resumed_ts` and `resumed_units` are the timestamp and the amount of finished work when the latest call began.
  `is_cancelled` is true for a cancelled job. `life` is the generation: when the table was last `restored` and
  `emptied`, and the `store`. `options` has the options with which a load reads its input. If the job is a check with a
  name, the member `problems` of `notes` lists the first problems that the check has found, up to 100
* `part/RUN/NUMBER`, where `RUN` has 16 hex digits and `NUMBER` has 8: `start` and `end` are the bounds of the part, and
  `position` is the key that the work has reached, all in hex. `is_done`, `counts` and `updated_ts` record the part's
  progress. `stage` orders the parts: a part begins only when all parts with a lower stage are done
* `attachment/RUN/NUMBER/NAME`: `data`, in base64, is what the work on that part has saved for a later call that
  continues the job. For example, a load saves the keys of its rows

A job works in many transactions. Each transaction reads and updates the stored value of its part, so the work and the
recorded progress commit together. A finished job deletes all its keys. A cancelled job keeps only the key `job/NAME`,
until a new job uses the same name. An export that finishes also deletes the keys of exports that were idle for a day.

If an unfinished or cancelled job gets `once=True`, `job/NAME` stays with the identity `moved to its table`, so that no
call starts the job again. `pytikv jobs forget` deletes that key too.

A backfill with neither a name nor workers stores nothing. If the response to a commit is lost, it asks the
transaction's primary key for the outcome. A job without a name that writes on other processes has the kind `unnamed`,
and deletes its keys when its call ends.

A job with `once=True` has these keys after `(table, 7)`, or with text keys after `catalog_{table}_@jobs/`. The bounds
and positions of its parts leave out the table's prefix and name. It keeps `job/NAME` after its end, with `is_finished`
or `is_cancelled`.

The key `\xff\xffpytikv/unfinished/record/~table/TABLE` has the form of a restore's record without ranges. In its member
`job`, `emptied` is the timestamp of the table's last truncation or drop. `revoked` lists up to 64 calls whose workers
must not commit, and `directory` says where the table's jobs with `once=True` are. `swept` has the position of a sweep
by `maintain` that has deleted nothing: the index, the value of its position key in hex, and the two timestamps.

The progress file of a load or an export has JSON lines: the data of `job/NAME` with `"format": 1`, and then a line for
each change of a part. A file without `format` has the same form, and one with another number is refused.
"""

import base64
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, backend_of, run_own, snapshot_at, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import JOB_PREFIX
from pytikv.errors import CommitUndetermined, StorageError, format_key
from pytikv.jobs.errors import JobCancelled, JobFinished, JobTakenOver
from pytikv.jobs.parts import JobPart, Record

LOST_COMMITS: Final = 20
_ATTACHMENTS_IN_PAGE: Final = 16
_NO_MARKER: Final[Mapping[str, Any]] = {"operation": "job", "source": "", "spans": [], "identity": ""}
"""Added to every stored value. A restore parses each reserved key as a marker, and ignores a marker without spans."""


def encode(one: Record | JobPart) -> bytes:
    """Return the stored form of a job's record or part."""
    return value_of(one.to_json())


def value_of(held: Mapping[str, Any]) -> bytes:
    """Wrap a JSON object in the form that all values under the reserved prefix have."""
    return json.dumps({**_NO_MARKER, "job": held}, separators=(",", ":")).encode()


def decode[T](key: bytes, value: bytes, read: Callable[[Mapping[str, Any]], T]) -> T:
    """Unwrap a stored value, and convert its JSON object with `read`. Raises StorageError."""
    try:
        return read(json.loads(value)["job"])
    except ValueError, TypeError, LookupError:
        raise StorageError(f"the reserved key {format_key(key)} does not belong to a job: delete it") from None


async def change[T](db: AsyncTransactionClient, edit: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
    """Run the idempotent function `edit` in a transaction, and repeat it if the commit's outcome is unknown.

    The transaction is pessimistic, because it would keep conflicting with the steps of a running job.
    """
    for _ in range(LOST_COMMITS):
        with contextlib.suppress(CommitUndetermined):
            return await run_own(db, edit, isolation="SI", pessimistic=True)
    return await run_own(db, edit, isolation="SI", pessimistic=True)


class Directory(NamedTuple):
    """A key prefix under which jobs are stored: `RESERVED`, or one table's prefix for its jobs with `once=True`.

    Attributes:
        head: The prefix of the jobs' keys.
        base: The prefix of the table's rows. Stored parts omit it, so they stay valid in a copy with another name.
        table: The `Label.table` of that table, or "" for `RESERVED`.
    """

    head: bytes
    base: bytes = b""
    table: str = ""

    def record_key(self, name: str) -> bytes:
        """Return the key of a job's record."""
        return self.head + b"job/" + name.encode()

    def parts_head(self, run: int) -> bytes:
        """Return the prefix of the keys of a job's parts."""
        return self.head + b"part/%016x/" % run

    def attachments_head(self, run: int) -> bytes:
        """Return the prefix of the keys of a job's attachments."""
        return self.head + b"attachment/%016x/" % run

    def encode_part(self, part: JobPart) -> bytes:
        """Return the stored form of a part, whose keys omit `base`."""
        return encode(_with_keys(part, lambda key: key[len(self.base) :]))

    def decode_part(self, key: bytes, value: bytes) -> JobPart:
        """Parse a stored part, and prefix its keys with `base`."""
        return _with_keys(decode(key, value, JobPart.from_json), lambda rest: self.base + rest)

    def _decode_record(self, key: bytes, value: bytes) -> Record:
        record = decode(key, value, Record.from_json)
        return record._replace(label=record.label._replace(table=self.table or record.label.table))

    async def read_record(self, txn: Reader, name: str) -> Record | None:
        """Return the record of a job, if there is one."""
        value = await txn.get(self.record_key(name))
        return None if value is None else self._decode_record(self.record_key(name), value)

    async def lock_record(self, txn: AsyncTransaction, name: str) -> Record | None:
        """Like `read_record`, but lock the record's key."""
        value = await txn.get_for_update(self.record_key(name))
        return None if value is None else self._decode_record(self.record_key(name), value)

    async def read_records(self, txn: Reader) -> list[Record]:
        """Return all records, in the order of their names."""
        return [self._decode_record(key, value) async for key, value in txn.scan_prefix(self.record_key(""))]

    async def read_parts(self, txn: Reader, run: int) -> list[JobPart]:
        """Return the parts of a job, in the order of their numbers."""
        return [self.decode_part(key, value) async for key, value in txn.scan_prefix(self.parts_head(run))]

    def still_running(self, record: Record | None, name: str, run: int) -> Record:
        """Return `record` if it belongs to the unfinished job `run`. Otherwise raise JobFinished or JobCancelled."""
        if record is None and self.table:
            raise JobCancelled(f"job {name!r} was cancelled and forgotten, or its table was dropped")
        if record is None or record.is_finished:
            raise JobFinished(name)
        if record.is_cancelled:
            cause = f", because {record.notes['cause']}" if "cause" in record.notes else ""
            text = f"job {name!r} was cancelled{cause}: the changes that it has committed are not undone"
            if self.table:
                text += f". To run it again from the first row, free its name with `pytikv jobs forget {name}`"
            raise JobCancelled(text)
        if record.run != run:
            raise JobTakenOver(
                f"job {name!r} has stopped here, because another process has ended it and started it again"
            )
        return record


# These keys sort after the markers and records of restores, so catalog changes and leases do not scan over them.
RESERVED: Final = Directory(JOB_PREFIX)
"""The directory of all jobs without `once=True`. Backups and copies leave it out."""


def _with_keys(part: JobPart, convert: Callable[[bytes], bytes]) -> JobPart:
    position = None if part.position is None else convert(part.position)
    return part._replace(start=convert(part.start), end=convert(part.end), position=position)


async def read_attachments(txn: Reader, run: int) -> AsyncIterator[bytes]:
    """Yield the data that `Checkpoint.attach` has stored for a job, ordered by part and then by name."""
    async for key, value in txn.scan_prefix(RESERVED.attachments_head(run), batch_size=_ATTACHMENTS_IN_PAGE):
        yield decode(key, value, lambda held: base64.b64decode(held["data"]))


class Checkpoint(NamedTuple):
    """The stored progress of one part. A step calls `read` first and `write` last, in the transaction of its work.

    In a blocking transaction, use `runtime_of(txn).run(checkpoint.read(core_of(txn)))`.
    """

    name: str
    run: int
    number: int
    directory: Directory = RESERVED

    @property
    def key(self) -> bytes:
        """The key under which the part is stored."""
        return self.directory.parts_head(self.run) + b"%08x" % self.number

    async def read(self, txn: AsyncTransaction) -> JobPart:
        """Return the stored part, which another worker may have advanced, finished or split. Raises JobCancelled."""
        value = await (txn.get_for_update(self.key) if txn.is_pessimistic else txn.get(self.key))
        if value is not None:
            return self.directory.decode_part(self.key, value)
        await self._read_record(snapshot_at(backend_of(txn), None))
        raise JobCancelled(
            f"job {self.name!r} cannot continue, because the checkpoint of one of its key ranges is missing: cancel "
            "it with `pytikv jobs cancel`, and start again"
        )

    async def write(self, txn: AsyncTransaction, part: JobPart) -> None:
        """Write the part in a transaction, with the transaction's start as its `updated_ts`."""
        await write_all(txn, {self.key: self.directory.encode_part(part._replace(updated_ts=int(txn.start_ts)))})

    async def attach(self, txn: AsyncTransaction, name: bytes, data: bytes) -> None:
        """Store up to a megabyte that is needed only to resume the job. Call `write` in the same transaction."""
        key = self.directory.attachments_head(self.run) + b"%08x/" % self.number + name
        await write_all(txn, {key: value_of({"data": base64.b64encode(data).decode()})})

    async def read_notes(self, txn: Reader) -> Mapping[str, Any]:
        """Return `Record.notes` of the part's job. Raises JobCancelled, JobFinished."""
        return (await self._read_record(txn)).notes

    async def write_notes(self, txn: AsyncTransaction, notes: Mapping[str, Any]) -> None:
        """Replace `Record.notes` of the part's job. Steps of all parts conflict on that key, so do this rarely."""
        record = await self._read_record(txn)
        await write_all(txn, {self.directory.record_key(self.name): encode(record._replace(notes=notes))})

    async def _read_record(self, txn: Reader) -> Record:
        return self.directory.still_running(await self.directory.read_record(txn, self.name), self.name, self.run)
