"""Leaves the locks of a client that crashed: of prewrites, pessimistic locks, and commits of only the primary.

It uses the protocol layer of our client (`pytikv.client.txn.backend.interface`), so it sends the same requests, to
remote and embedded stores, but stops at the chosen step. The first key of a transaction is its primary.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from pytikv.client.base import client_config
from pytikv.client.connections.rpcs import KV_COMMIT, KV_PESSIMISTIC_LOCK, KV_PREWRITE, Rpc
from pytikv.client.requests.sender import Call
from pytikv.client.txn.backend.interface import open_txn_backend
from pytikv.client.txn.backend.key_batches import for_each_batch, send_to_key
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.caller import CallerRuntime

_PATIENCE_S = 60.0
_PAUSE_S = 0.01
_BATCH = 1_000


def _one(item: object) -> int:
    return 1


class DeadClient:
    """Starts transactions and does not finish them. Runs in the calling thread."""

    def __init__(self, target: str, **options: Any) -> None:
        self._rt = CallerRuntime()
        place, config = client_config(target, options)
        self._backend = self._rt.run(open_txn_backend(self._rt, place, config))

    def prewrite(self, pairs: Mapping[bytes, bytes], *, ttl_ms: int, async_commit: bool = False) -> int:
        """Prewrite the pairs, and stop. With async commit, this commits them. Return the start_ts."""
        return self._rt.run(self._prewrite(pairs, ttl_ms, async_commit))

    def commit_primary(self, key: bytes, start_ts: int) -> int:
        """Commit the primary of a prewritten transaction, and stop before the secondaries. Return the commit_ts."""
        return self._rt.run(self._commit_primary(key, start_ts))

    def lock(self, keys: Sequence[bytes], *, ttl_ms: int) -> int:
        """Lock keys like a pessimistic transaction, and stop. Return the start_ts."""
        return self._rt.run(self._lock(keys, ttl_ms))

    def allow_gc(self, age_s: int) -> None:
        """Move PD's transaction safe point to `age_s` seconds ago, which is the first step of GC, and stop."""
        self._rt.run(self._allow_gc(age_s))

    def close(self) -> None:
        """Close the connections."""
        self._rt.run(self._backend.close())
        self._rt.close()

    def _call(self) -> Call:
        return self._backend.call(self._rt.now() + _PATIENCE_S)

    async def _timestamp(self) -> int:
        return await self._backend.timestamp(self._rt.now() + _PATIENCE_S)

    async def _prewrite(self, pairs: Mapping[bytes, bytes], ttl_ms: int, async_commit: bool) -> int:
        wire = self._backend.codec.encode_key
        values = {wire(key): value for key, value in pairs.items()}
        primary, *secondaries = values
        start_ts = await self._timestamp()

        async def send(region: Any, keys: Sequence[bytes], call: Call) -> None:
            request = kvrpcpb.PrewriteRequest(
                mutations=[kvrpcpb.Mutation(op=kvrpcpb.Put, key=key, value=values[key]) for key in keys],
                primary_lock=primary,
                start_version=start_ts,
                lock_ttl=ttl_ms,
                txn_size=len(values),
                min_commit_ts=start_ts + 1,
                use_async_commit=async_commit,
                secondaries=secondaries if async_commit and primary in keys else [],
            )
            await self._send(KV_PREWRITE, region, request, call)

        await for_each_batch(self._backend, list(values), self._call(), send, size_of=_one, most=_BATCH)
        return start_ts

    async def _commit_primary(self, key: bytes, start_ts: int) -> int:
        call, wire_key = self._call(), self._backend.codec.encode_key(key)
        commit_ts = await self._timestamp()
        request = kvrpcpb.CommitRequest(keys=[wire_key], start_version=start_ts, commit_version=commit_ts)
        response = await send_to_key(self._backend, KV_COMMIT, wire_key, request, call)
        if response.HasField("error"):
            raise RuntimeError(f"KvCommit: {response.error}")
        return commit_ts

    async def _lock(self, keys: Sequence[bytes], ttl_ms: int) -> int:
        wire_keys = [self._backend.codec.encode_key(key) for key in keys]
        start_ts = await self._timestamp()

        async def send(region: Any, part: Sequence[bytes], call: Call) -> None:
            request = kvrpcpb.PessimisticLockRequest(
                mutations=[kvrpcpb.Mutation(op=kvrpcpb.PessimisticLock, key=key) for key in part],
                primary_lock=wire_keys[0],
                start_version=start_ts,
                lock_ttl=ttl_ms,
                for_update_ts=start_ts,
                min_commit_ts=start_ts + 1,
            )
            await self._send(KV_PESSIMISTIC_LOCK, region, request, call)

        await for_each_batch(self._backend, wire_keys, self._call(), send, size_of=_one, most=_BATCH)
        return start_ts

    async def _allow_gc(self, age_s: int) -> None:
        target = await self._timestamp() - (age_s * 1000 << 18)
        await self._backend.advance_txn_safe_point(target, self._rt.now() + _PATIENCE_S)

    async def _send(self, rpc: Rpc, region: Any, request: Any, call: Call) -> None:
        """Send a request, and retry it while keys are locked: the locks of a recent commit disappear soon."""
        until = self._rt.now() + _PATIENCE_S
        while (response := await self._backend.send(rpc, region, request, call)).errors:
            is_locked = all(error.HasField("locked") for error in response.errors)
            if not is_locked or self._rt.now() > until:
                raise RuntimeError(f"{rpc.name}: {response.errors[0]}")
            await self._rt.sleep(_PAUSE_S)
