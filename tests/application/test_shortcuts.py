"""Proof that the simulations notice a fault in each shortcut that saves a round trip."""

import pytest

from pytikv import AsyncTransaction
from pytikv.client.txn import engine
from pytikv.client.txn.for_tables.access import backend_of, now_ts, snapshot_at
from pytikv.client.txn.operations.reads import TransactionReads
from pytikv.client.txn.reads import scan
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.model import batch
from pytikv.model.references import parents
from pytikv.model.rows import changes, pipeline
from pytikv.model.rows.changes import INSERT, PROGRAM, PUT
from pytikv.model.rows.indexes import Indexes
from pytikv.model.rows.writer import Writer
from pytikv.model.schema.catalog import leases
from pytikv.model.schema.catalog.row import CatalogRow
from tests.application.runs import KINDS
from tests.application.truth.replay import Disagreement
from tests.support.seed_order import starting_at


def write_stays_encoded_for_the_last_schema(monkeypatch):
    take_over, follow_write_plan, guessed = Writer.take_over, changes.follow_write_plan, set()

    def keep_rows(writer, write):
        if not (write.records and write.rows):
            take_over(writer, write)
            return
        follow_write_plan(write)
        rows = write.rows
        take_over(writer, write)
        write.rows = rows
        guessed.add(write)

    monkeypatch.setattr(Writer, "take_over", keep_rows)
    # This step would give the rows the entries of the present schema.
    for module in (changes, pipeline):
        monkeypatch.setattr(module, "follow_write_plan", lambda write: write in guessed or follow_write_plan(write))


def view_of_an_old_timestamp_gets_a_new_lease(monkeypatch):
    read = leases._read

    async def read_in_the_past(backend, tables, own):
        if own is None:
            return await read(backend, tables, own)
        until, views = await now_ts(backend) + leases.lease(), []
        for table in tables:
            value = await snapshot_at(backend, own[0]).get(table._key)
            view = leases.View(value, CatalogRow.decode(value), until, table.generation)
            views.append(table._note(view, backend.rt.now(), table.latest))
        return views

    monkeypatch.setattr(leases, "_read", read_in_the_past)


def keys_that_were_read_ahead_never_count_as_read(monkeypatch):
    batch_get = TransactionReads.batch_get

    async def skip_the_log(reads, keys, part=None):
        reader = reads._reader
        if reader and all(map(reader.has, keys)) and not reads._writes.buffer.found_among(keys):
            return await reader.batch_get(keys)
        return await batch_get(reads, keys, part)

    monkeypatch.setattr(TransactionReads, "batch_get", skip_the_log)


def multi_get_misses_own_deletes(monkeypatch):
    multi_get = batch._multi_get

    async def fill_gaps(txn, wanted, fields):
        found = await multi_get(txn, wanted, fields)
        if not isinstance(txn, AsyncTransaction):
            return found
        stored = await multi_get(snapshot_at(backend_of(txn), txn.start_ts), wanted, fields)
        return {one: [own or row for own, row in zip(found[one], stored[one], strict=True)] for one in wanted}

    monkeypatch.setattr(batch, "_multi_get", fill_gaps)


def parent_at_hand_gets_no_guard(monkeypatch):
    read_and_lock = parents._read_and_lock

    async def only_read(txn, guards, wanted):
        keys = [parent.row_key for parent in wanted]
        if txn._reads().needs_request(keys):
            return await read_and_lock(txn, guards, wanted)
        parents._require(wanted, await txn.batch_get(keys))
        return {}

    monkeypatch.setattr(parents, "_read_and_lock", only_read)


def unique_values_that_were_not_prefetched_count_as_free(monkeypatch):
    read_more = Indexes.read_more

    async def assume_free(indexes, write, pending):
        for _, new in write.written() if write.has_old_rows_at_hand else ():
            write.seen = dict.fromkeys(entry.key for entry in new.entries) | write.seen
        await read_more(indexes, write, pending)

    monkeypatch.setattr(Indexes, "read_more", assume_free)


def refused_insert_is_not_repeated_with_a_read(monkeypatch):
    async def put_unread(writer, txn, record, must_be_new=False):
        write = writer.request(
            INSERT if must_be_new else PUT, PROGRAM, (record,), changes.Write.Options(may_assume_new=must_be_new)
        )
        return (await writer.pipeline.run(txn, write))[0].record

    monkeypatch.setattr(Writer, "put_unread", put_unread)


def scan_that_was_read_ahead_ends_with_its_first_page(monkeypatch):
    scan_ahead = scan.scan_ahead

    async def forget_the_rest(reader, spec):
        await scan_ahead(reader, spec)
        reader.scans_ahead[spec][0]._span = None

    # Each new connection copies the function into `engine` again.
    for module in (engine, scan):
        monkeypatch.setattr(module, "scan_ahead", forget_the_rest)


def keys_that_were_read_ahead_past_the_cache_count_as_missing(monkeypatch):
    read_ahead = SnapshotReader.read_ahead

    async def hold_only_the_keys(reader, keys):
        found = await read_ahead(reader, keys)
        reader._ahead = dict.fromkeys(reader._ahead)
        return found

    monkeypatch.setattr(SnapshotReader, "read_ahead", hold_only_the_keys)


def scanned_rows_are_kept_under_the_next_key(monkeypatch):
    keep = SnapshotReader.keep

    def shift(reader, pairs):
        keep(reader, dict(zip(list(pairs)[1:], pairs.values(), strict=False)))

    monkeypatch.setattr(SnapshotReader, "keep", shift)


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.parametrize(
    ("plant", "kind", "seed"),
    [
        (write_stays_encoded_for_the_last_schema, "deployments", 20),
        (view_of_an_old_timestamp_gets_a_new_lease, "deployments", 20),
        (keys_that_were_read_ahead_never_count_as_read, "conflicts", 0),
        (multi_get_misses_own_deletes, "writes", 1),
        (parent_at_hand_gets_no_guard, "writes", 13),
        (unique_values_that_were_not_prefetched_count_as_free, "writes", 15),
        (refused_insert_is_not_repeated_with_a_read, "writes", 4),
        (scan_that_was_read_ahead_ends_with_its_first_page, "writes", 2),
        (keys_that_were_read_ahead_past_the_cache_count_as_missing, "writes", 2),
        (scanned_rows_are_kept_under_the_next_key, "conflicts", 4),
    ],
)
def test_some_seed_finds_the_fault(monkeypatch, plant, kind, seed):
    plant(monkeypatch)
    failed = next(outcome for outcome in map(KINDS[kind], starting_at(seed, seed + 250)) if not outcome.ok)
    assert isinstance(failed.error, (Disagreement, AssertionError)), failed.describe()
