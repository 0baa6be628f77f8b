"""Lets an optimistic commit wait for a pessimistic transaction without holding a lock.

The rule: **a commit that may hold locks never waits for a pessimistic lock.** The owner of that lock is still running,
and may lock or read any key next. A store finds only deadlocks between lock requests, so both would wait until the
commit's locks expire. A prewrite of one request holds nothing while it is refused, and waits where it is.

Any other commit *withdraws*: it rolls back, waits here, and prewrites again. So it still succeeds if the owner leaves
its keys alone, and the pessimistic transaction loses nothing.

A transaction id that was rolled back cannot be used again. But a prewrite with a new id finds only the records after
that id. So the time between both ids is checked here, with a lock request whose for_update_ts is the old id. A store
refuses that request for the same records as the old prewrite. A read would miss those of transactions that only locked
a key. The request has an id of its own, so that a late duplicate cannot disturb the commit.

Source: TiKV src/storage/txn/actions/acquire_pessimistic_lock.rs.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any, Final

from pytikv.calls.current import deadline
from pytikv.client.connections import backoff
from pytikv.client.connections.rpcs import KV_PESSIMISTIC_LOCK
from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.client.txn.backend.key_batches import for_each_batch
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.options import TxnOptions, at_leaders
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.client.txn.writes.cleanup import release_locks
from pytikv.client.txn.writes.plan import Plan, mutation_key
from pytikv.client.txn.writes.prewrite import settle_locks
from pytikv.errors import Outcome, TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp

_NO_WAIT: Final = -1
_PROBE_TTL_MS: Final = 1
"""The locks of a probe protect nothing, so whoever meets one that was not released may remove it."""


async def wait_for_keys(backend: TxnBackend, options: TxnOptions, plan: Plan, old_id: int, call: Call) -> Timestamp:
    """Wait until the keys of a commit that has withdrawn are free, and return its new id.

    Raises WriteConflict if a key has a record after `old_id`, KeyLocked when the time is over, and the errors of reads.
    """
    keys = list(map(mutation_key, plan.mutations))
    end = call.backoffer.deadline
    try:
        # The probe is the older one, so that the commit does not give way to a lock that the probe has left.
        probe = _Probe(backend, options.write_context(), plan, old_id, await backend.timestamp(end))
        new_id = await backend.timestamp(end)
        # After this read, no async commit of these keys can get a timestamp below the new id.
        reader = SnapshotReader(backend, new_id, at_leaders(options.read_options()))
        with deadline(max(0.0, end - backend.rt.now())):
            await reader.batch_get(list(map(backend.codec.decode_key, keys)))
        await for_each_batch(backend, keys, call, probe.send, stops=True)
        # Garbage collection may have removed a conflicting deletion.
        await Visibility.of(backend).ensure(old_id, end)
    except TikvError as error:
        error.outcome = Outcome.NOT_APPLIED
        raise
    return new_id


@dataclasses.dataclass(slots=True)
class _Probe:
    """Locks keys for a moment, to learn that they are free and have no record after `old_id`."""

    backend: TxnBackend
    context: RequestContext
    plan: Plan
    old_id: int
    own_id: int

    async def send(self, region: Any, keys: Sequence[bytes], call: Call) -> None:
        """Probe keys of one region until they are free. A refused request locks none of them."""
        backend = self.backend
        request = self._request(keys)
        while errors := (await backend.send(KV_PESSIMISTIC_LOCK, region, request, call, self.context)).errors:
            for error in errors:
                if error.HasField("conflict"):
                    # The caller gets the error that its prewrite would have got.
                    error.conflict.start_ts = self.old_id
                    error.conflict.reason = kvrpcpb.WriteConflict.Optimistic
            await settle_locks(
                backend,
                errors,
                self.old_id,
                call,
                may_wait_for_younger=False,
                can_avoid=self.plan.can_avoid,
                kind=backoff.TXN_LOCK_FAST,
            )
        await release_locks(backend, keys, self.own_id, self.context, call)

    def _request(self, keys: Sequence[bytes]) -> kvrpcpb.PessimisticLockRequest:
        return kvrpcpb.PessimisticLockRequest(
            mutations=[kvrpcpb.Mutation(op=kvrpcpb.PessimisticLock, key=key) for key in keys],
            primary_lock=keys[0],
            start_version=self.own_id,
            for_update_ts=self.old_id,
            lock_ttl=_PROBE_TTL_MS,
            wait_timeout=_NO_WAIT,
        )
