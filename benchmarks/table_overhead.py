"""The client's cost of everyday calls on a table, as multiples of the same requests sent by hand.

    python benchmarks/table_overhead.py                # CPU time
    python benchmarks/table_overhead.py --bytecodes    # executed bytecodes, which do not depend on the machine's load

A blocking client talks to a server in another process. `ByHand` uses the transaction API of the same client, and does
the least that keeps the same indexes right. Both sides take turns, and the run fails if their results differ. A ratio
is the median of the rounds' ratios. Both sides share the request path, so making that cheaper raises the ratios.
"""

import argparse
import dataclasses
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from types import FrameType
from typing import Any, Final

import msgspec

import pytikv
from pytikv.model import Desc, Migrations, Table
from pytikv.testing import ServerProcess

_TICKETS: Final = 1000
_WARM_UP_CALLS: Final = 80
_CASES: Final = {
    "get": "get",
    "by_code": "by a unique index",
    "insert": "insert",
    "update": "update with a formula",
    "of_owner": "5 rows by an index",
    "of_owner_and_queue": "5 rows by two indexes",
    "page": "page of 25",
    "count": "count of 50",
    "transaction": "serializable transaction",
}
"""The methods that both sides have, and their titles. Each takes a number that it has not had before."""

Call = Callable[[int], object]
Meter = Callable[[Call, Sequence[int]], tuple[float, list[object]]]
"""Makes a call for each number, and returns the mean cost and the results."""


@dataclasses.dataclass
class Ticket:
    """A row with one unique and three other indexed fields."""

    id: int
    code: str
    owner: int
    queue: int
    due: int
    subject: str
    replies: int = 0


def ticket(number: int) -> Ticket:
    """Return a ticket. An owner has 5 tickets, and a queue has 50."""
    return Ticket(number, f"T-{number}", number // 5, number // 50, number * 13 % 1000, "the printer is on fire " * 3)


def _five_new_tickets(number: int) -> list[Ticket]:
    return [ticket(1_000_000 + 5 * number + at) for at in range(5)]


class ByTable:
    """The calls on a table that a migration has created."""

    def __init__(self, db: pytikv.TransactionClient) -> None:
        self._db = db
        self._table = Table("ticket", Ticket, key="id", unique=["code"], index=["owner", ("queue", Desc("due"))])
        self._c = self._table.c
        with tempfile.TemporaryDirectory() as folder:
            migrations = Migrations(folder)
            migrations.make([self._table], "initial")
            migrations.apply(db)
        self._table.insert_many(db, list(map(ticket, range(_TICKETS))))

    def _get(self, number: int) -> object:
        return self._table.get(self._db, number % _TICKETS)

    def _by_code(self, number: int) -> object:
        return self._table.by(self._db, code=f"T-{number % _TICKETS}")

    def _insert(self, number: int) -> object:
        return self._table.insert(self._db, ticket(_TICKETS + number))

    def _update(self, number: int) -> object:
        return self._table.update(self._db, number % _TICKETS, replies=self._c.replies + 1)

    def _of_owner(self, number: int) -> object:
        return self._table.select(owner=number % 200).all(self._db)

    def _of_owner_and_queue(self, number: int) -> object:
        return self._table.select(owner=number % 200, queue=number % 200 // 10).all(self._db)

    def _page(self, number: int) -> object:
        return self._table.select(queue=number % 20).order_by(Desc("due")).limit(25).page(self._db).rows

    def _count(self, number: int) -> object:
        return self._table.select(queue=number % 20).count(self._db)

    def _transaction(self, number: int) -> object:
        def work(txn: pytikv.Transaction) -> object:
            updated = self._table.update(txn, number % _TICKETS, replies=self._c.replies + 1)
            others = self._table.select(owner=(number + 100) % 200).all(txn)
            self._table.insert_many(txn, _five_new_tickets(number))
            return updated, others

        return self._db.run(work)


_Reader = pytikv.Transaction | pytikv.Snapshot
_encode: Final = msgspec.json.Encoder().encode
_decode: Final[Callable[[Any], Ticket]] = msgspec.json.Decoder(Ticket).decode
_ROW, _CODE, _OWNER, _QUEUE = b"hand/r", b"hand/c", b"hand/o", b"hand/q"


class ByHand:
    """The same requests, with fixed-width keys and JSON values."""

    def __init__(self, db: pytikv.TransactionClient) -> None:
        self._db = db
        db.run(_insert_tickets, list(map(ticket, range(_TICKETS))))

    def _get(self, number: int) -> object:
        return _decode(self._db.snapshot(cache=False).get(_ROW + (number % _TICKETS).to_bytes(8)))

    def _by_code(self, number: int) -> object:
        snapshot = self._db.snapshot(cache=False)
        key = snapshot.get(_CODE + f"T-{number % _TICKETS}".encode()) or b""
        return _decode(snapshot.get(_ROW + key))

    # A write by key locks all that it relies on, so a table also runs these two without checks of reads.
    def _insert(self, number: int) -> object:
        return self._db.run(_insert_tickets, [ticket(_TICKETS + number)], isolation="SI", causal=True)

    def _update(self, number: int) -> object:
        return self._db.run(_add_reply, number, isolation="SI", causal=True)

    def _of_owner(self, number: int) -> object:
        return _tickets_of_owner(self._db.snapshot(cache=False), number)

    def _of_owner_and_queue(self, number: int) -> object:
        found = _tickets_of_owner(self._db.snapshot(cache=False), number)
        return [one for one in found if one.queue == number % 200 // 10]

    def _page(self, number: int) -> object:
        snapshot = self._db.snapshot(cache=False)
        return _tickets_at(snapshot, list(snapshot.scan(*_range(_QUEUE, number % 20), limit=26))[:25])

    def _count(self, number: int) -> object:
        return len(list(self._db.snapshot(cache=False).scan(*_range(_QUEUE, number % 20), keys_only=True)))

    def _transaction(self, number: int) -> object:
        def work(txn: pytikv.Transaction) -> object:
            updated, others = _add_reply(txn, number), _tickets_of_owner(txn, number + 100)
            _insert_tickets(txn, _five_new_tickets(number))
            return updated, others

        return self._db.run(work)


def _insert_tickets(txn: pytikv.Transaction, tickets: Sequence[Ticket]) -> Ticket:
    pairs, unique_keys = {}, []
    for one in tickets:
        key = one.id.to_bytes(8)
        row_key, code_key = _ROW + key, _CODE + one.code.encode()
        unique_keys += [row_key, code_key]
        pairs[row_key], pairs[code_key] = _encode(one), key
        pairs[_OWNER + one.owner.to_bytes(8) + key] = b"\1"
        pairs[_QUEUE + one.queue.to_bytes(8) + (1000 - one.due).to_bytes(8) + key] = b"\1"
    if txn.batch_get(unique_keys):
        raise SystemExit("a ticket exists already")
    txn.batch_put(pairs)
    return tickets[0]


def _add_reply(txn: pytikv.Transaction, number: int) -> Ticket:
    key = _ROW + (number % _TICKETS).to_bytes(8)
    found = _decode(txn.get(key))
    found.replies += 1
    txn.put(key, _encode(found))
    return found


def _range(index: bytes, value: int) -> tuple[bytes, bytes]:
    return index + value.to_bytes(8), index + (value + 1).to_bytes(8)


def _tickets_of_owner(reader: _Reader, number: int) -> list[Ticket]:
    return _tickets_at(reader, list(reader.scan(*_range(_OWNER, number % 200))))


def _tickets_at(reader: _Reader, entries: Sequence[tuple[bytes, bytes]]) -> list[Ticket]:
    keys = [_ROW + key[-8:] for key, _ in entries]
    values = reader.batch_get(keys)
    return [_decode(values[key]) for key in keys]


def cpu_microseconds(call: Call, numbers: Sequence[int]) -> tuple[float, list[object]]:
    """The `Meter` of the process's CPU time."""
    began = time.process_time()
    results = list(map(call, numbers))
    return (time.process_time() - began) * 1e6 / len(numbers), results


def bytecodes(call: Call, numbers: Sequence[int]) -> tuple[float, list[object]]:
    """The `Meter` of the bytecodes that the calling thread executes."""
    executed = 0

    def trace(frame: FrameType, event: str, _: object) -> Any:
        nonlocal executed
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        executed += event == "opcode"
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        results = list(map(call, numbers))
    finally:
        sys.settrace(previous)
    return executed / len(numbers), results


def print_ratios(db: pytikv.TransactionClient, meter: Meter, *, rounds: int, calls: int, warm_up: int) -> None:
    """Print a line for each case, and the geometric mean of their ratios."""
    sides, ratios = (ByTable(db), ByHand(db)), []
    print("| call | table | by hand | ratio |\n|---|---|---|---|")
    for name, title in _CASES.items():
        by_table, by_hand = (getattr(side, f"_{name}") for side in sides)
        for number in range(warm_up):
            by_table(number)
            by_hand(number)
        costs = []
        for turn in range(rounds):
            numbers = range(warm_up + turn * calls, warm_up + (turn + 1) * calls)
            measured = {call: meter(call, numbers) for call in (by_table, by_hand)[:: -1 if turn % 2 else 1]}
            (table_cost, found), (hand_cost, expected) = measured[by_table], measured[by_hand]
            if found != expected:
                raise SystemExit(f"the results of {title!r} differ")
            costs.append((table_cost, hand_cost))
        ratios.append(statistics.median(table_cost / hand_cost for table_cost, hand_cost in costs))
        table_cost, hand_cost = map(statistics.median, zip(*costs, strict=True))
        print(f"| {title} | {table_cost:.0f} | {hand_cost:.0f} | {ratios[-1]:.2f} |", flush=True)
    print(f"| geometric mean | | | {statistics.geometric_mean(ratios):.2f} |")


def main() -> None:
    """Start a server, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bytecodes", action="store_true", help="count bytecodes instead of microseconds of CPU time")
    parser.add_argument("--rounds", type=int, default=15)
    arguments = parser.parse_args()
    meter, calls = (bytecodes, 1) if arguments.bytecodes else (cpu_microseconds, 40)
    with ServerProcess() as server, pytikv.connect(server.url) as db:
        print_ratios(db, meter, rounds=arguments.rounds, calls=calls, warm_up=_WARM_UP_CALLS)


if __name__ == "__main__":
    main()
