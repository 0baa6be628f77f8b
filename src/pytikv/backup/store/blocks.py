"""Writes blocks into the target of a restore or copy, in the caller or in a worker."""

import contextlib
import time
from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple

from pytikv.backup.format.parts import Block, joined_blocks
from pytikv.backup.job import BlockOutcome, Piece
from pytikv.backup.spans import Span
from pytikv.backup.store import target_range
from pytikv.backup.store.marking import Fence
from pytikv.backup.store.passes import Steps
from pytikv.backup.store.reader import PAGE_BYTES
from pytikv.backup.store.receipts import Receipts, Written, summary
from pytikv.backup.store.stores import Store
from pytikv.client.handover import put_all
from pytikv.client.txn.blocking.client import Transaction


class BlockWriter(NamedTuple):
    """Writes blocks into the target, as long as `fence` finds that the run still owns its marker.

    With `joins`, small blocks share a transaction. With `receipts`, each transaction also stores a receipt.
    """

    fence: Fence
    joins: bool
    receipts: Receipts | None = None

    def steps(self, store: Store, piece: Piece, blocks: Iterable[Block]) -> Steps:
        """Write the blocks of a piece in order. Raises RangeChanged rather than overwrite a pair.

        The result of each step is a `Written`.
        """
        span = piece.span
        if span.kind == "txn" and self.joins:
            blocks = joined_blocks(blocks)
        # The previous step, if its commit timestamp still has to be added to its receipt.
        owed: list[Written] = []
        for own, block in target_range.with_spans(span, blocks):
            with store.large_writes if block.size > PAGE_BYTES else contextlib.nullcontext():
                if span.kind == "raw":
                    live = self._write_raw(store, own, block)
                    written = summary(own, live, expired=len(block.keys) - len(live.keys))
                else:
                    written = self._write_txn(store, piece.number, summary(own, block), block, owed)
            if block.keys:
                owed = [written] if written.commit_ts else []
            yield BlockOutcome(span.kind, written.pairs, written.size, span.after(block.end), written)
        if pairs := self._receipts_of(owed):
            self.fence.transact(store, piece.number, lambda txn: put_all(txn, pairs))

    def _receipts_of(self, steps: Sequence[Written]) -> dict[bytes, bytes]:
        return {} if self.receipts is None else dict(map(self.receipts.pair, steps))

    def _write_txn(self, store: Store, number: int, step: Written, block: Block, owed: Sequence[Written]) -> Written:
        """Commit `block` with its receipt, and update the receipts of `owed`. Return `step` with its commit timestamp.

        The timestamp stays 0 if some of the keys already existed.
        """

        def put(wanted: slice, receipts: Sequence[Written], txn: Transaction) -> Transaction | None:
            pairs = dict(zip(block.keys[wanted], block.values[wanted], strict=True))
            present = target_range.own_keys(txn, step.span, block)
            for key in present:
                pairs.pop(key, None)
            pairs |= self._receipts_of(receipts)
            put_all(txn, pairs)
            # A key that is not rewritten could change before the commit without a conflict, so the timestamp proves
            # nothing.
            return None if present else txn

        if not block.keys:
            return step
        rest = slice(None)
        if block.size > PAGE_BYTES and len(block.keys) > 1:
            # A large value is the last of its block. With other pairs in its request, it could exceed a Raft entry.
            self.fence.transact(store, number, partial(put, slice(-1), ()))
            rest = slice(-1, None)
        only = self.fence.transact(store, number, partial(put, rest, [*owed, step]))
        return step if only is None else step._replace(commit_ts=int(only.commit_ts or 0))

    def _write_raw(self, store: Store, span: Span, block: Block) -> Block:
        """Write the pairs that have not expired, and return them."""

        def put() -> None:
            present = target_range.own_keys(store.raw, span, block)
            # An earlier attempt may have written a key that has expired by our clock, but not yet by TiKV's.
            store.raw_writer.batch_delete(present.difference(live.keys))
            store.raw_writer.batch_put(zip(live.keys, live.values, ttls, strict=True))

        now, live = int(time.time()), block
        if block.expires:
            live = block.select([at for at, expires in enumerate(block.expires) if not 0 < expires <= now])
        ttls = [expires - now if expires else None for expires in live.expires] or [None] * len(live.keys)
        if block.keys:
            self.fence.guard(store, put)
        return live
