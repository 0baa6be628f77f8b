"""The three raw batches: how each is divided and encoded, and what its responses mean. Keys are in wire form.

A request has at most `batch_keys` keys and ends when its bytes exceed `batch_put_bytes`, as in client-go (rawkv.go: 512
keys, 16 KiB). Larger requests would block a connection, a Raft entry and the store's scheduler for others.

A failure is noted for the keys of its part, and the others continue. If a store refuses a part because of one of its
keys, or the response is too large, the part is halved until the key is alone, so that only invalid keys are reported.
"""

# ruff: noqa: D102 (see `Batch`)

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator, Sequence
from typing import Generic

from pytikv.client.connections import rpcs
from pytikv.client.pages import PageSize
from pytikv.client.raw.backend import Write, cut_writes
from pytikv.client.regions.store_errors import check_pairs, check_written
from pytikv.client.requests.by_region import ItemT, KeyOf
from pytikv.codec.columns import decode_batch
from pytikv.codec.hot_raw import encode_pairs
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.settings.client_config import ClientConfig


class Batch(Generic[ItemT]):
    """One kind of batch: how its items are divided and encoded, and what its responses mean."""

    rpc: rpcs.Rpc
    key_of: KeyOf = None

    def __init__(self, config: ClientConfig) -> None:
        self._config = config

    def cut(self, items: Sequence[ItemT], /) -> Iterable[Sequence[ItemT]]:
        """Divide items of one region into requests."""
        raise NotImplementedError

    def encode(self, items: Sequence[ItemT], /) -> bytes:
        """Return the serialized request without its context."""
        raise NotImplementedError

    def take(self, data: bytes) -> None:
        """Read a response, and raise its error. The response to a successful write is usually empty."""
        if data:
            check_written(self.rpc, data)


def _cut_keys(keys: Sequence[bytes], size: int) -> list[Sequence[bytes]]:
    return [keys] if len(keys) <= size else [keys[start : start + size] for start in range(0, len(keys), size)]


class GetBatch(Batch[bytes]):
    """RawBatchGet of `keys`, whose wire form is `wire`. `found` collects the pairs of all responses.

    `size` is the number of keys per request. This size adapts to the responses, and is shared by all batches of a
    client.
    """

    rpc = rpcs.RAW_BATCH_GET

    def __init__(
        self, config: ClientConfig, keys: Sequence[bytes], wire: Sequence[bytes], prefix_size: int, size: PageSize
    ) -> None:
        super().__init__(config)
        self.found: dict[bytes, bytes] = {}
        self._keys = keys
        self._wire = wire
        self._prefix_size = prefix_size
        self._size = size

    def cut(self, keys: Sequence[bytes]) -> list[Sequence[bytes]]:
        return _cut_keys(keys, self._size.pairs)

    def encode(self, keys: Sequence[bytes]) -> bytes:
        request = kvrpcpb.RawBatchGetRequest()
        request.keys.extend(keys)
        request.cf = self._config.cf
        return request.SerializeToString()

    def take(self, data: bytes) -> None:
        """See `Batch`. An error comes as a pair."""
        read = decode_batch(data, self._wire)
        if read is None:
            found = self._parse(data)
        else:
            keys, values = read
            # The caller's key objects are reused because their hashes are cached.
            if keys is self._wire:
                keys = self._keys
            elif size := self._prefix_size:
                keys = [key[size:] for key in keys]
            found = dict(zip(keys, values, strict=True))
        self._size.learn(len(found), len(data))
        if self.found:
            self.found.update(found)
        else:
            self.found = found

    def _parse(self, data: bytes) -> dict[bytes, bytes]:
        pairs = self.rpc.read(data).pairs
        size = self._prefix_size
        found = {pair.key[size:]: pair.value for pair in pairs} if size else {pair.key: pair.value for pair in pairs}
        # A pair with an error has no key.
        if b"" in found:
            check_pairs(pairs)
        return found


class DeleteBatch(Batch[bytes]):
    """RawBatchDelete."""

    rpc = rpcs.RAW_BATCH_DELETE

    def cut(self, keys: Sequence[bytes]) -> list[Sequence[bytes]]:
        return _cut_keys(keys, self._config.batch_keys)

    def encode(self, keys: Sequence[bytes]) -> bytes:
        request = kvrpcpb.RawBatchDeleteRequest(keys=keys, cf=self._config.cf, for_cas=self._config.atomic)
        return request.SerializeToString()


class PutBatch(Batch[Write]):
    """RawBatchPut, with a TTL for each pair."""

    rpc = rpcs.RAW_BATCH_PUT
    key_of: KeyOf = operator.itemgetter(0)

    def cut(self, writes: Sequence[Write]) -> Iterator[Sequence[Write]]:
        return cut_writes(writes, self._config.batch_put_bytes, self._config.batch_keys)

    def encode(self, writes: Sequence[Write]) -> bytes:
        keys, values, ttls = zip(*writes, strict=True)
        rest = kvrpcpb.RawBatchPutRequest(cf=self._config.cf, for_cas=self._config.atomic)
        if any(ttls):
            rest.ttls.extend(ttls)
        return encode_pairs(keys, values) + rest.SerializeToString()
