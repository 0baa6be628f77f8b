"""Record the operations of concurrent clients, for a checker to judge.

A history is a list of operations on single keys. Each has a time of invocation and, unless its response was lost, a
time of completion. Times are numbers from one counter, so their order is the real-time order as the recorder saw it.

After `invoke` an operation is *pending*, then exactly one of

* `ok`: the response is known. The operation took effect once, between its two times;
* `failed`: the operation certainly changed nothing and is ignored;
* `undetermined`: the operation may take effect at any time after its invocation, or never. Operations that are still
  pending when the history is checked, because their process crashed, count as undetermined.

Record a call with many keys as one operation per key over the same interval, since TiKV's raw API promises no more. All
methods are thread-safe. A process (a number) may have only one running operation per key. Expiry by TTL is not
modelled, so do not record keys with a TTL.
"""

import dataclasses
import enum
import itertools
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any

from pytikv.errors import Outcome, TikvError


class Kind(enum.Enum):
    """The kind of an operation. Its arguments are in `value` and `expected`."""

    GET = "get"
    PUT = "put"
    DELETE = "delete"
    CAS = "cas"
    PUT_IF_ABSENT = "put_if_absent"
    """Its result is a bool, as of `RawClient.add`, or else the existing value: None if it has written."""


class Status(enum.Enum):
    """The outcome of an operation."""

    OK = "ok"
    FAILED = "failed"
    UNDETERMINED = "undetermined"


@dataclasses.dataclass(slots=True)
class Operation:
    """One operation on one key.

    Attributes:
        value: What a put, put_if_absent or compare-and-swap writes. None in a compare-and-swap: delete.
        expected: What a compare-and-swap compares with. None: the key does not exist.
        read: The result of a get, or the previous value that a compare-and-swap or put_if_absent returned.
        swapped: Whether a compare-and-swap or put_if_absent wrote its value.
        returned: Time of the response. None without a definite response.
    """

    process: int
    kind: Kind
    key: bytes
    invoked: int
    value: bytes | None = None
    expected: bytes | None = None
    read: bytes | None = None
    swapped: bool = False
    returned: int | None = None
    status: Status = Status.UNDETERMINED

    def describe(self) -> str:
        """Return one line with process, times, arguments and result."""
        end = "?" if self.returned is None else str(self.returned)
        return f"[{self.invoked:>5} .. {end:>5}] process {self.process}: {self._call()} -> {self._answer()}"

    def _call(self) -> str:
        arguments: list[bytes | None] = [self.key]
        if self.kind is Kind.CAS:
            arguments.append(self.expected)
        if self.kind not in (Kind.GET, Kind.DELETE):
            arguments.append(self.value)
        return f"{self.kind.value}({', '.join(map(repr, arguments))})"

    def _answer(self) -> str:
        if self.status is not Status.OK:
            return str(self.status.value)
        if self.kind is Kind.GET:
            return repr(self.read)
        if self.kind in (Kind.CAS, Kind.PUT_IF_ABSENT):
            return f"{'done' if self.swapped else 'refused'}, previous {self.read!r}"
        return "ok"


class History:
    """Records operations. All methods are thread-safe."""

    def __init__(self, operations: Iterable[Operation] = ()) -> None:
        self.operations: list[Operation] = list(operations)
        last = max((max(op.invoked, op.returned or 0) for op in self.operations), default=0)
        # next() is atomic, like list.append.
        self._clock = itertools.count(last + 1)

    def __len__(self) -> int:
        return len(self.operations)

    def __iter__(self) -> Iterator[Operation]:
        return iter(self.operations)

    def invoke(
        self, process: int, kind: Kind, key: bytes, *, value: bytes | None = None, expected: bytes | None = None
    ) -> Operation:
        """Record the start of an operation. Call this before anything is sent."""
        operation = Operation(process, kind, key, next(self._clock), value, expected)
        self.operations.append(operation)
        return operation

    def ok(self, operation: Operation, read: bytes | None = None, *, swapped: bool = False) -> None:
        """Record the response after it has arrived. `swapped` is for compare-and-swap and put_if_absent."""
        operation.read, operation.swapped = read, swapped
        operation.status = Status.OK
        operation.returned = next(self._clock)

    def failed(self, operation: Operation) -> None:
        """Record that the operation certainly changed nothing."""
        operation.status = Status.FAILED
        operation.returned = next(self._clock)

    def undetermined(self, operation: Operation) -> None:
        """Record that the operation may take effect now, later or never."""
        operation.status = Status.UNDETERMINED

    def by_key(self) -> dict[bytes, list[Operation]]:
        """Return the operations of each key, ordered by invocation."""
        keys: dict[bytes, list[Operation]] = {}
        for operation in sorted(self.operations, key=lambda op: op.invoked):
            keys.setdefault(operation.key, []).append(operation)
        return keys

    # --- client calls -------------------------------------------------------------------------------------------------

    async def call(self, operation: Operation, answer: Awaitable[Any]) -> Any:
        """Await the client's response, record it and return it. Errors are recorded by their `outcome` and raised."""
        try:
            result = await answer
        except BaseException as error:
            self._record_error(operation, error)
            raise
        self._record_result(operation, result)
        return result

    def call_blocking[T](self, operation: Operation, function: Callable[[], T]) -> T:
        """Like `call`, for a blocking client."""
        try:
            result = function()
        except BaseException as error:
            self._record_error(operation, error)
            raise
        self._record_result(operation, result)
        return result

    def _record_error(self, operation: Operation, error: BaseException) -> None:
        # After a cancelled call or a bug, a write may have happened. A failed read changes nothing in any case.
        outcome = error.outcome if isinstance(error, TikvError) else Outcome.UNDETERMINED
        if operation.kind is Kind.GET or outcome is Outcome.NOT_APPLIED:
            self.failed(operation)
        else:
            self.undetermined(operation)

    def _record_result(self, operation: Operation, result: Any) -> None:
        if operation.kind is Kind.GET:
            self.ok(operation, result)
        elif operation.kind is Kind.CAS:
            self.ok(operation, result.previous, swapped=result.swapped)
        elif operation.kind is Kind.PUT_IF_ABSENT:
            if isinstance(result, bool):
                self.ok(operation, swapped=result)
            else:
                self.ok(operation, result, swapped=result is None)
        else:
            self.ok(operation)

    # --- files --------------------------------------------------------------------------------------------------------

    def to_json_lines(self) -> Iterator[str]:
        """Yield one JSON object per operation, with bytes in hexadecimal."""
        for operation in self.operations:
            record = dataclasses.asdict(operation)
            yield json.dumps({name: _plain(item) for name, item in record.items()})

    @classmethod
    def from_json_lines(cls, lines: Iterable[str]) -> History:
        """Read the output of `to_json_lines`."""
        return cls(_operation(json.loads(line)) for line in lines if line.strip())


def _plain(item: Any) -> Any:
    if isinstance(item, bytes):
        return item.hex()
    return item.value if isinstance(item, enum.Enum) else item


def _operation(record: dict[str, Any]) -> Operation:
    for name in ("key", "value", "expected", "read"):
        if record[name] is not None:
            record[name] = bytes.fromhex(record[name])
    record["kind"], record["status"] = Kind(record["kind"]), Status(record["status"])
    return Operation(**record)
