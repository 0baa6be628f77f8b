"""Empties a store between tests."""

import pytikv
from pytikv.client.connections.rpcs import KV_DELETE_RANGE
from pytikv.client.handover import connect_for_admin
from pytikv.client.regions.store_errors import check_text
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.call import Call
from pytikv.client.txn.admin.range_deletes import destroy_in_stores
from pytikv.client.txn.admin.range_task import RangeTask
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of
from pytikv.codec.api import ABOVE_ALL
from pytikv.observe.key_owners import note_deleted
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb


def wipe(url: str, api_version: str) -> None:
    """Delete all data, raw and transactional, and all locks. `api_version` is "1", "1ttl" or "2"."""
    number = 2 if api_version == "2" else 1
    # A store in v1ttl mode does not support transactions.
    if api_version != "1ttl":
        with connect_for_admin(pytikv.TransactionClient, url, api_version=number) as db:
            _wipe_transactions(db)
        note_deleted(b"", None)
    with connect_for_admin(pytikv.RawClient, url, api_version=number) as client:
        client.delete_range(None, None)


def _wipe_transactions(db: pytikv.TransactionClient) -> None:
    rt, backend = runtime_of(db), backend_of(core_of(db))
    rt.run(_delete_everything(backend))
    # Pessimistic locks survive a range delete. Resolving them may write rollback records.
    if db.resolve_locks().items:
        rt.run(_delete_everything(backend))


async def _delete_everything(backend: TxnBackend) -> None:
    """Remove all versions of all keys of the keyspace, the reserved ones too, without transactions and notes."""
    start_key, end_key = backend.codec.encode_range(b"", ABOVE_ALL)

    async def step(piece: Piece, call: Call) -> tuple[int, bytes | None]:
        # A region's range delete cannot reach up to a raw border. The stores crash if a range to destroy has no start.
        if piece.end_key != end_key and b"" < piece.region.end_key < backend.codec.region_border(piece.end_key):
            keys = kvrpcpb.UnsafeDestroyRangeRequest(start_key=piece.start_key or b"\x00", end_key=piece.end_key)
            await destroy_in_stores(backend, keys, call)
            return 0, None
        request = kvrpcpb.DeleteRangeRequest(start_key=piece.start_key, end_key=piece.end_key)
        check_text((await backend.send(KV_DELETE_RANGE, piece.region, request, call)).error)
        return 0, None

    await RangeTask(backend, start_key, end_key, step).run()
