"""A raw backend that records its calls, used while calls are observed (`client.observed`)."""

from collections.abc import Callable, Sequence
from types import CoroutineType
from typing import Any

from pytikv.client.raw.backend import RawBackend, Write
from pytikv.errors import TikvError
from pytikv.observe.telemetry import Telemetry


def _recorded(operation: str, method: str) -> Callable[..., CoroutineType[Any, Any, Any]]:
    """Return a method of `ObservedRaw` that records an operation of the backend under the name `method`."""

    def call(self: ObservedRaw, *args: Any, **options: Any) -> CoroutineType[Any, Any, Any]:
        return self._run(method, getattr(self.inner, operation)(*args, **options))

    return call


class ObservedRaw:
    """Records the operations of the backend `inner`. All its other members are passed on as they are.

    So the result of `with_config` records nothing, because its client wraps the result again.
    """

    __slots__ = ("_run", "inner", "longest_key")

    def __init__(self, inner: RawBackend, telemetry: Telemetry) -> None:
        self.inner = inner
        # Each put reads this, and `__getattr__` is slow.
        self.longest_key = inner.longest_key
        self._run = telemetry.run

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def get(self, key: bytes) -> CoroutineType[Any, Any, bytes | None]:
        return self._run("raw_get", self.inner.get(key))

    def put(self, key: bytes, value: bytes, ttl: int) -> CoroutineType[Any, Any, None]:
        return self._run("raw_put", self.inner.put(key, value, ttl))

    def delete(self, key: bytes) -> CoroutineType[Any, Any, None]:
        return self._run("raw_delete", self.inner.delete(key))

    def batch_get(self, keys: Sequence[bytes]) -> CoroutineType[Any, Any, dict[bytes, bytes]]:
        return self._run("raw_batch_get", self.inner.batch_get(keys), {"keys": len(keys)})

    def batch_put(self, writes: Sequence[Write]) -> CoroutineType[Any, Any, dict[bytes, TikvError]]:
        return self._run("raw_batch_put", self.inner.batch_put(writes), {"keys": len(writes)}, _failure_of_batch)

    def batch_delete(self, keys: Sequence[bytes]) -> CoroutineType[Any, Any, dict[bytes, TikvError]]:
        return self._run("raw_batch_delete", self.inner.batch_delete(keys), {"keys": len(keys)}, _failure_of_batch)

    def batch_get_ttl(self, keys: Sequence[bytes]) -> CoroutineType[Any, Any, dict[bytes, int]]:
        return self._run("raw_batch_get_ttl", self.inner.batch_get_ttl(keys), {"keys": len(keys)})

    scan_page = _recorded("scan_page", "raw_scan")
    delete_range = _recorded("delete_range", "raw_delete_range")
    get_ttl = _recorded("get_ttl", "raw_get_ttl")
    split = _recorded("split", "raw_split")
    compare_and_swap = _recorded("compare_and_swap", "raw_compare_and_swap")
    checksum = _recorded("checksum", "raw_checksum")
    coprocessor = _recorded("coprocessor", "raw_coprocessor")


def _failure_of_batch(failed: dict[bytes, TikvError]) -> TikvError | None:
    """Return the error that is recorded for a batch."""
    return next(iter(failed.values()), None)
