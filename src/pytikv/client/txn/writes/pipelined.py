"""Pipelined transactions: writes go to the stores while the transaction runs, so that they can be larger than memory.

When the buffer has `flush_keys` keys and `flush_bytes` bytes, or eight times the bytes alone, the buffer is *flushed*:
every entry becomes a lock with its value (KvFlush), and the buffer is empty again. Flushes are numbered by
*generation*; the highest generation counts for a key. The first flushed key is the primary. Its lock is written before
all others, and heartbeats keep that lock alive.

Reads of own writes look in the buffer first. For keys between the smallest and the largest flushed one they then ask
the stores for the locks (BufferBatchGet). There an empty value means a deletion, so empty values are refused here. A
key without a lock was never flushed, or others rolled the transaction back because it showed no sign of life. The
primary's lock, which is removed before all others, tells which. The primary is checked after the other locks, so that
their responses are valid. Scans cannot see flushed writes and are refused after the first flush. There are no
savepoints, because a flush cannot be undone in part.

The commit flushes the rest and commits the primary; the other locks are resolved by their range in the background. A
transaction that never filled its buffer is committed like any other. A failed flush ends the transaction.

Other clients also announce the status of such transactions to the stores (BroadcastTxnStatus), to save readers some
work. This is optional and not done here.

Sources: client-go txnkv/transaction/pipelined_flush.go, internal/unionstore/pipelined_memdb.go. Difference: a writer
waits for its flush, so there is at most one buffer in memory. For one task at a time.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from pytikv.client.connections.rpcs import KV_BUFFER_BATCH_GET, KV_FLUSH, KV_TXN_HEART_BEAT
from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.key_batches import for_each_batch, send_to_key
from pytikv.client.txn.backend.key_errors import key_error, refused_entry
from pytikv.client.txn.locks.decisions import MANAGED_TTL_MS
from pytikv.client.txn.options import ASSERTION_LEVELS, TxnOptions
from pytikv.client.txn.state.buffer import WriteBuffer
from pytikv.client.txn.writes.cleanup import resolve_range
from pytikv.client.txn.writes.committer import Committer
from pytikv.client.txn.writes.heartbeat import Heartbeat, Heartbeats
from pytikv.client.txn.writes.plan import (
    CommitParams,
    CommitPlan,
    Mutation,
    add_mutations,
    choose_primary,
    mutation_key,
    plan_mutations,
    put_of,
    sizes,
    write_size,
)
from pytikv.client.txn.writes.prewrite import settle_locks
from pytikv.errors import InvalidArgument, Outcome, TikvError, TransactionAborted
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.tracebacks import bare_copy
from pytikv.types import KeyRange

_FORCED: Final = 8


class Pipeline:
    """Flushes the writes of one transaction to the stores while the transaction runs."""

    def __init__(
        self, backend: TxnBackend, options: TxnOptions, start_ts: int, begun_s: float, buffer: WriteBuffer
    ) -> None:
        self._backend = backend
        self._options = options
        self._context = options.write_context()
        self._start_ts = start_ts
        self._begun_s = begun_s
        self._buffer = buffer
        self._generation = 0
        self._primary: bytes | None = None
        self._low = self._high = b""
        self._beat: Heartbeat | None = None
        self._failure: TikvError | None = None
        self._is_rolled_back = False

    @property
    def has_flushed(self) -> bool:
        """Whether writes were sent to the stores."""
        return self._primary is not None

    def check(self) -> None:
        """Raise TransactionAborted if a flush or the heartbeat failed."""
        failure = self._failure or (self._beat.failure if self._beat is not None else None)
        if failure is not None:
            raise TransactionAborted(f"the pipelined transaction has lost some of its writes: {failure}") from failure

    def is_due(self) -> bool:
        """Return whether the buffer should be flushed."""
        size, options = self._buffer.byte_count, self._options
        if size < options.flush_bytes:
            return False
        return self._buffer.write_count >= options.flush_keys or size >= options.flush_bytes * _FORCED

    async def flush(self, call: Call) -> None:
        """Write the buffer to the stores and empty it. A failure ends the transaction."""
        self.check()
        mutations = plan_mutations(self._buffer.items(), self._backend.codec.prefix, is_pessimistic=False)
        if not mutations:
            return
        is_first = self._primary is None
        if is_first:
            if not CommitPlan(mutations).keys:
                # The buffer has only checks, which wait for a write that can be the primary.
                return
            self._primary = self._low = choose_primary(mutations, None)
        self._generation += 1
        self._low = min(self._low, mutation_key(mutations[0]))
        self._high = max(self._high, mutation_key(mutations[-1]) + b"\x00")
        try:
            if is_first:
                await self._flush_primary(mutations, call)
                mutations = [mutation for mutation in mutations if mutation_key(mutation) != self._primary]
            await self._flush_all(mutations, call)
            if self._is_rolled_back:
                raise InvalidArgument("the transaction ended while it flushed writes")
        except BaseException as error:
            if isinstance(error, TikvError):
                error.outcome = Outcome.NOT_APPLIED
            # The error itself references this object by its traceback, so a copy is kept.
            self._failure = (
                bare_copy(error) if isinstance(error, TikvError) else TransactionAborted("the flush was cancelled")
            )
            # Another task has left the transaction's block. Its rollback may have overtaken these writes.
            if self._is_rolled_back:
                await self.roll_back()
            raise
        self._buffer.clear()

    async def _flush_primary(self, mutations: Sequence[Mutation], call: Call) -> None:
        assert self._primary is not None
        own = [mutation for mutation in mutations if mutation_key(mutation) == self._primary]
        await self._flush_all(own, call)
        self._beat = Heartbeat(self._primary, self._start_ts, is_pipelined=True)
        Heartbeats.of(self._backend).begin(self._beat)

    async def _flush_all(self, mutations: Sequence[Mutation], call: Call) -> None:
        await for_each_batch(
            self._backend, mutations, call, self._flush_batch, stops=True, key_of=mutation_key, size_of=write_size
        )

    async def _flush_batch(self, region: Any, batch: Sequence[Mutation], call: Call) -> None:
        request = self._request(batch)
        while True:
            try:
                response = await self._backend.send(KV_FLUSH, region, request, call, self._context)
            except InvalidArgument as error:
                raise refused_entry(error, sizes(batch), self._backend.codec) from error
            if not response.errors:
                return
            await settle_locks(self._backend, response.errors, self._start_ts, call, may_wait_for_younger=False)

    def _request(self, batch: Sequence[Mutation]) -> kvrpcpb.FlushRequest:
        elapsed_ms = int((self._backend.rt.now() - self._begun_s) * 1000)
        request = kvrpcpb.FlushRequest(
            primary_key=self._primary or b"",
            start_ts=self._start_ts,
            min_commit_ts=self._start_ts + 1,
            generation=self._generation,
            lock_ttl=(self._options.lock_ttl_ms or MANAGED_TTL_MS) + elapsed_ms,
            assertion_level=ASSERTION_LEVELS[self._options.assertions],  # type: ignore[arg-type]  # the stub knows the enum's members only
        )
        add_mutations(request, batch)
        return request

    async def read(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Return the flushed values of user keys, None for a deletion. Keys that were not flushed are left out."""
        if not self.has_flushed:
            return {}
        encode = self._backend.codec.encode_key
        # TiKV 8.0.0 reads these keys with a cursor that only moves forward.
        wanted = sorted(wire for key in keys if self._low <= (wire := encode(key)) < self._high)
        found: dict[bytes, bytes | None] = {}
        if wanted:
            call = self._backend.call()
            await for_each_batch(self._backend, wanted, call, partial(self._read_batch, found), stops=True)
            if len(found) < len(wanted):
                await self._check_primary(call)
        return found

    async def _check_primary(self, call: Call) -> None:
        """Raise TransactionAborted if the primary's lock is gone.

        A heartbeat without a new TTL shows whether the primary is locked.
        """
        assert self._primary is not None
        request = kvrpcpb.TxnHeartBeatRequest(primary_lock=self._primary, start_version=self._start_ts)
        response = await send_to_key(self._backend, KV_TXN_HEART_BEAT, self._primary, request, call)
        if response.HasField("error"):
            raise key_error(response.error, self._backend.codec, self._start_ts)

    async def _read_batch(
        self, found: dict[bytes, bytes | None], region: Any, keys: Sequence[bytes], call: Call
    ) -> None:
        request = kvrpcpb.BufferBatchGetRequest(keys=keys, version=self._start_ts)
        codec = self._backend.codec
        response = await self._backend.send(KV_BUFFER_BATCH_GET, region, request, call, self._context)
        errors = [response.error] if response.HasField("error") else []
        errors += [pair.error for pair in response.pairs if pair.HasField("error")]
        if errors:
            raise key_error(errors[0], codec, self._start_ts)
        for pair in response.pairs:
            found[codec.decode_key(pair.key)] = pair.value or None

    async def committer(self, call: Call) -> Committer:
        """Flush the remaining writes, and return the transaction's committer. Roll back if the flush fails."""
        try:
            await self.flush(call)
            self.check()
        except BaseException:
            await self.roll_back()
            raise
        assert self._primary is not None
        params = CommitParams(self._primary, self._start_ts, MANAGED_TTL_MS)
        plan = CommitPlan([put_of(self._primary)])
        flushed = KeyRange(self._low, self._high)
        return Committer(self._backend, self._options, params, plan, self._begun_s, beat=self._beat, flushed=flushed)

    def end_beat(self) -> None:
        """Stop the heartbeat."""
        if self._beat is not None:
            Heartbeats.of(self._backend).end(self._beat)

    async def roll_back(self) -> None:
        """Remove the flushed locks in the background."""
        self._is_rolled_back = True
        self.end_beat()
        if self.has_flushed:
            backend, low, high = self._backend, self._low, self._high
            await Background.of(backend).submit(
                lambda: resolve_range(backend, low, high, self._start_ts, 0, self._context), "rollback of flushed locks"
            )
