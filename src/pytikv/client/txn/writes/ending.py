"""Prepares the commit of a transaction: the committer for its writes, and the checks before it."""

from __future__ import annotations

import dataclasses

from pytikv.client.txn.backend import TxnBackend
from pytikv.client.txn.buffer import ASSERT_EXIST, UNCHANGED, UNWRITTEN, WriteBuffer
from pytikv.client.txn.options import ASSERTION_LEVELS, TxnOptions
from pytikv.client.txn.plan import Plan, Terms, broken_assertion, choose_primary, lock_ttl_ms, plan_mutations
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.client.txn.writes.committer import Committer
from pytikv.client.txn.writes.pessimistic import PessimisticLocks
from pytikv.errors import AssertionFailed, format_key
from pytikv.types import Timestamp


def committer_of(
    backend: TxnBackend,
    options: TxnOptions,
    start_ts: Timestamp,
    begun_s: float,
    buffer: WriteBuffer,
    locks: PessimisticLocks | None,
) -> Committer | None:
    """Return the committer of the buffer, or None if there is nothing to commit."""
    mutations = plan_mutations(
        buffer.items(),
        backend.codec.prefix,
        is_pessimistic=locks is not None,
        expected=locks.expected if locks is not None else None,
    )
    if not mutations:
        return None
    plan, elapsed_ms = Plan(mutations), int((backend.rt.now() - begun_s) * 1000)
    primary = choose_primary(mutations, None if locks is None else locks.primary)
    terms = Terms(primary, start_ts, lock_ttl_ms(plan.size, elapsed_ms, options.lock_ttl_ms))
    terms.assertion_level = ASSERTION_LEVELS[options.assertions]
    if locks is None:
        return Committer(backend, options, terms, plan, begun_s)
    terms.for_update_ts = locks.for_update_ts
    return Committer(backend, options, terms, plan, begun_s, locks.beat, _broken_assertion(buffer, start_ts))


async def refuse_changes(
    backend: TxnBackend, options: TxnOptions, buffer: WriteBuffer, since: Timestamp, own_id: Timestamp
) -> None:
    """Raise WriteConflict if a key of the buffer was written after `since`. The prewrite finds those after `own_id`."""
    keys = buffer.sorted_keys()
    if options.pessimistic:
        # A lock returns the newest value, so only writes conflict. Their locks keep out all later changes.
        keys = [key for key in keys if not buffer.flags(key) & (UNWRITTEN | UNCHANGED)]
    at_leaders = dataclasses.replace(options.read_options(), isolation="SI", replica_read="leader", cache=False)
    # After this read, no async commit of these keys can get a timestamp below the id.
    await SnapshotReader(backend, own_id, at_leaders).batch_get(keys)
    await SnapshotReader(backend, since, dataclasses.replace(at_leaders, isolation="RCCheckTS")).batch_get(keys)


def _broken_assertion(buffer: WriteBuffer, start_ts: Timestamp) -> AssertionFailed | None:
    broken = broken_assertion(buffer.items())
    if broken is None:
        return None
    key, flag = broken
    claim = "exists, but it does not" if flag == ASSERT_EXIST else "does not exist, but it does"
    text = f"the transaction asserted that key {format_key(key)} {claim}"
    return AssertionFailed(text, key=key, start_ts=start_ts)
