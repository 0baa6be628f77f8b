"""Writes blocks into the range of a restore or a copy, for the run that has its marker. Workers do this too."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from pytikv.backup.format.parts import Block, joined_blocks
from pytikv.backup.job import Piece, Step
from pytikv.backup.spans import Span
from pytikv.backup.store import occupancy
from pytikv.backup.store.marking import Fence
from pytikv.backup.store.passes import Steps
from pytikv.backup.store.reader import PAGE_BYTES
from pytikv.backup.store.stores import Store
from pytikv.client.bulk_access import put_all
from pytikv.client.txn.blocking.client import Transaction


class BlockWriter(NamedTuple):
    """Writes blocks as long as its `fence` allows. With `joins`, small blocks share a transaction."""

    fence: Fence
    joins: bool

    def steps(self, store: Store, piece: Piece, blocks: Iterable[Block]) -> Steps:
        """Write the blocks of a piece in order. Raises RangeChanged rather than overwrite a pair.

        The result of each step is a `Written`.
        """
        span = piece.span
        if span.kind == "txn" and self.joins:
            blocks = joined_blocks(blocks)
        for own, block in occupancy.with_spans(span, blocks):
            with store.large_writes if block.size > PAGE_BYTES else contextlib.nullcontext():
                if span.kind == "txn":
                    live = self._write_txn(store, own, block, piece.number)
                else:
                    live = self._write_raw(store, own, block)
            written = occupancy.summary(own, live, expired=len(block.keys) - len(live.keys))
            yield Step(span.kind, written.pairs, written.size, span.after(block.end), written)

    def _write_txn(self, store: Store, span: Span, block: Block, number: int) -> Block:
        def put(wanted: slice, txn: Transaction) -> None:
            pairs = dict(zip(block.keys[wanted], block.values[wanted], strict=True))
            for key in occupancy.own_keys(txn, span, block):
                pairs.pop(key, None)
            put_all(txn, pairs)

        # A large value is the last of its block. With other pairs in its request, it could exceed a Raft entry.
        for wanted in (slice(-1), slice(-1, None)) if block.size > PAGE_BYTES else (slice(None),):
            if block.keys[wanted]:
                self.fence.transact(store, number, partial(put, wanted))
        return block

    def _write_raw(self, store: Store, span: Span, block: Block) -> Block:
        """Write the pairs that have not expired, and return them."""

        def put() -> None:
            present = occupancy.own_keys(store.raw, span, block)
            # An earlier attempt may have written a key that has expired by this clock, but not yet by the store's.
            store.raw.batch_delete(present.difference(live.keys))
            store.raw.batch_put(zip(live.keys, live.values, ttls, strict=True))

        now, live = int(time.time()), block
        if block.expires:
            live = block.select([at for at, expires in enumerate(block.expires) if not 0 < expires <= now])
        ttls = [expires and expires - now for expires in live.expires] or [0] * len(live.keys)
        if block.keys:
            self.fence.guard(store, put)
        return live
