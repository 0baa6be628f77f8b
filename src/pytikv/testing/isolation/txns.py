"""Record transactions for the isolation checkers, with their operations, outcome and timestamps.

There are two kinds of data:

* *lists*: `APPEND` adds an element at the end, `READ_LIST` returns all elements. A list contains its own history, so
  the order of its versions is certain. On a key-value store, an append reads the list and writes a longer list.
* *registers*: `WRITE` replaces the value (None: deletes it), `READ` returns it. The order of versions is known from
  commit_ts, or from transactions that read one version and wrote the next.

Write each value to a key only once, so that a read identifies its writer. Do not mix both kinds on one key.

A transaction is *open* after `begin`, *undetermined* from `committing` on, and finally `committed` or `aborted`. If the
history is checked earlier, an open transaction counts as aborted, since nobody tried to commit it.

Times (`begun`, `ended`) are numbers from one counter, in real-time order as the recorder saw it. Recording is
thread-safe, as long as each thread has its own transactions.

A *locking* read (`locked`) in a pessimistic transaction first acquires the lock. Such a read returns the newest version
instead of the snapshot's and keeps the lock until the transaction ends.
"""

import dataclasses
import enum
import itertools
import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

Value = int | str
"""An element of a list, or a value of a register."""


class OpKind(enum.Enum):
    """The kind of an operation."""

    APPEND = "append"
    READ_LIST = "read_list"
    WRITE = "write"
    READ = "read"


class TxnStatus(enum.Enum):
    """The outcome of a transaction."""

    COMMITTED = "committed"
    ABORTED = "aborted"
    UNDETERMINED = "undetermined"


class Level(enum.IntEnum):
    """Isolation levels. Each forbids everything that the previous levels forbid."""

    READ_COMMITTED = 1
    SNAPSHOT_ISOLATION = 2
    SERIALIZABLE = 3
    NONE = 4
    """For anomalies that no level forbids, since pessimistic transactions allow them by design."""


class Anomaly(enum.Enum):
    """The anomalies, with the weakest `Level` that forbids each. Adya's names are used where they exist."""

    G0 = "G0 (write cycle)", Level.READ_COMMITTED
    G1A = "G1a (aborted read)", Level.READ_COMMITTED
    G1B = "G1b (intermediate read)", Level.READ_COMMITTED
    G1C = "G1c (circular information flow)", Level.READ_COMMITTED
    GARBAGE = "garbage read (of a value that nobody wrote)", Level.READ_COMMITTED
    DUPLICATE = "duplicate element", Level.READ_COMMITTED
    INCOMPATIBLE = "incompatible order", Level.READ_COMMITTED
    INTERNAL = "internal inconsistency", Level.READ_COMMITTED
    G_SINGLE = "G-single (read skew)", Level.SNAPSHOT_ISOLATION
    G_NONADJACENT = "G-nonadjacent (read skew over several transactions)", Level.SNAPSHOT_ISOLATION
    LOST_UPDATE = "lost update", Level.SNAPSHOT_ISOLATION
    SNAPSHOT_READ = "a read that is not of its snapshot", Level.SNAPSHOT_ISOLATION
    FIRST_COMMITTER = "first committer did not win", Level.SNAPSHOT_ISOLATION
    TIMESTAMPS = "impossible timestamps", Level.SNAPSHOT_ISOLATION
    REAL_TIME = "real time broken", Level.SNAPSHOT_ISOLATION
    STORE = "the store's records disagree", Level.READ_COMMITTED
    G2_ITEM = "G2-item (write skew)", Level.SERIALIZABLE
    LOCKED_SKEW = "skew between snapshot and locking reads", Level.NONE

    def __init__(self, title: str, forbidden_from: Level) -> None:
        self.title = title
        self.forbidden_from = forbidden_from


@dataclasses.dataclass(slots=True)
class Op:
    """One operation. `value` is what was written or read (a tuple for a list)."""

    kind: OpKind
    key: bytes
    value: Any
    locked: bool = False

    def describe(self) -> str:
        """Return a text such as ``append(b'x', 3)`` or ``read(b'x') -> 3``."""
        lock = ", locked" if self.locked else ""
        if self.kind in (OpKind.APPEND, OpKind.WRITE):
            return f"{self.kind.value}({self.key!r}, {self.value!r}{lock})"
        seen = list(self.value) if self.kind is OpKind.READ_LIST else self.value
        return f"{self.kind.value}({self.key!r}{lock}) -> {seen!r}"


@dataclasses.dataclass(slots=True, eq=False)
class Txn:
    """One transaction. Record its operations in the order of their responses.

    Attributes:
        causal: Committed with causal consistency, which promises nothing to later transactions.
        stale: Reads at a timestamp that the caller chose, so real time does not determine what it must see.
        note: Further information for people, such as options or the final error.
        id_ts: The start_ts in the store's records of the transaction, if that is not the one of its snapshot.
    """

    number: int
    process: int
    begun: int
    pessimistic: bool = False
    causal: bool = False
    stale: bool = False
    start_ts: int | None = None
    commit_ts: int | None = None
    ended: int | None = None
    status: TxnStatus = TxnStatus.ABORTED
    note: str = ""
    ops: list[Op] = dataclasses.field(default_factory=list)
    id_ts: int | None = None

    def append(self, key: bytes, element: Value) -> None:
        """Record an append."""
        self.ops.append(Op(OpKind.APPEND, key, element))

    def read_list(self, key: bytes, elements: Iterable[Value], *, locked: bool = False) -> None:
        """Record the result of reading a list. A missing key has no elements."""
        self.ops.append(Op(OpKind.READ_LIST, key, tuple(elements), locked))

    def write(self, key: bytes, value: Value | None) -> None:
        """Record a write to a register. None deletes the value."""
        self.ops.append(Op(OpKind.WRITE, key, value))

    def read(self, key: bytes, value: Value | None, *, locked: bool = False) -> None:
        """Record the result of reading a register. None: the key does not exist."""
        self.ops.append(Op(OpKind.READ, key, value, locked))

    @property
    def name(self) -> str:
        """The name in reports."""
        return f"T{self.number}"

    def writes(self) -> dict[bytes, list[Any]]:
        """Return the written values by key, in order."""
        found: dict[bytes, list[Any]] = {}
        for op in self.ops:
            if op.kind in (OpKind.APPEND, OpKind.WRITE):
                found.setdefault(op.key, []).append(op.value)
        return found

    def describe(self) -> str:
        """Return one line about the transaction and a line for each operation."""
        end = "?" if self.ended is None else str(self.ended)
        kind = "pessimistic" if self.pessimistic else "optimistic"
        extra = "".join(f", {word}" for word, on in (("causal", self.causal), ("stale", self.stale)) if on)
        stamps = f"start_ts {self.start_ts}, commit_ts {self.commit_ts}"
        head = f"{self.name} of process {self.process} [{self.begun} .. {end}], {kind}{extra}, {stamps}: "
        lines = [head + self.status.value + (f" ({self.note})" if self.note else "")]
        return "\n".join([*lines, *(f"    {op.describe()}" for op in self.ops)])


@dataclasses.dataclass(frozen=True, slots=True)
class Finding:
    """One anomaly with the transactions involved. `steps` describes the edges of a cycle."""

    anomaly: Anomaly
    text: str
    txns: tuple[Txn, ...]
    steps: tuple[str, ...] = ()

    def describe(self) -> str:
        """Describe the anomaly with all its transactions."""
        lines = [f"{self.anomaly.title}: {self.text}", *(f"  {step}" for step in self.steps)]
        return "\n".join([*lines, *("  " + txn.describe().replace("\n", "\n  ") for txn in self.txns)])


class TxnHistory:
    """Records transactions."""

    def __init__(self) -> None:
        self.txns: list[Txn] = []
        # next() is atomic, like list.append.
        self._clock = itertools.count(1)
        self._numbers = itertools.count()

    def __len__(self) -> int:
        return len(self.txns)

    def __iter__(self) -> Iterator[Txn]:
        return iter(self.txns)

    def begin(
        self,
        process: int,
        *,
        start_ts: int | None = None,
        pessimistic: bool = False,
        causal: bool = False,
        stale: bool = False,
        note: str = "",
    ) -> Txn:
        """Record that a transaction is about to begin. Set its `start_ts` as soon as it is known."""
        txn = Txn(next(self._numbers), process, next(self._clock), pessimistic, causal, stale, start_ts, note=note)
        self.txns.append(txn)
        return txn

    def committing(self, txn: Txn) -> None:
        """Record that the commit is about to be sent. From now on the outcome is undetermined."""
        txn.status = TxnStatus.UNDETERMINED

    def committed(self, txn: Txn, commit_ts: int | None = None) -> None:
        """Record that the transaction has committed. There is no commit_ts if the transaction wrote nothing."""
        txn.status, txn.commit_ts, txn.ended = TxnStatus.COMMITTED, commit_ts, next(self._clock)

    def aborted(self, txn: Txn) -> None:
        """Record that the transaction has changed nothing and never will."""
        txn.status, txn.ended = TxnStatus.ABORTED, next(self._clock)

    # --- files --------------------------------------------------------------------------------------------------------

    def to_json_lines(self) -> Iterator[str]:
        """Yield one JSON object per transaction, with keys in hexadecimal."""
        for txn in self.txns:
            record = {name: getattr(txn, name) for name in _FIELDS}
            record["status"] = txn.status.value
            record["ops"] = [[op.kind.value, op.key.hex(), op.value, op.locked] for op in txn.ops]
            yield json.dumps(record)

    @classmethod
    def from_json_lines(cls, lines: Iterable[str]) -> TxnHistory:
        """Read the output of `to_json_lines`."""
        history = cls()
        history.txns = [_txn(json.loads(line)) for line in lines if line.strip()]
        moments = (max(txn.begun, txn.ended or 0) for txn in history.txns)
        history._clock = itertools.count(max(moments, default=0) + 1)
        history._numbers = itertools.count(max((txn.number for txn in history.txns), default=-1) + 1)
        return history


_FIELDS: Final = tuple(field.name for field in dataclasses.fields(Txn) if field.name != "ops")


def _txn(record: dict[str, Any]) -> Txn:
    ops = [Op(OpKind(kind), bytes.fromhex(key), value, locked) for kind, key, value, locked in record.pop("ops")]
    for op in ops:
        op.value = tuple(op.value) if op.kind is OpKind.READ_LIST else op.value
    record["status"] = TxnStatus(record["status"])
    return Txn(**record, ops=ops)
