"""A workload like TPC-B: transfers at a bank whose books must balance at the end.

An operation adds an amount to an account, a teller and a branch, and writes a line of history, in one transaction. At
the end, the sums over accounts, tellers, branches and history must be equal (`check`). A lost update or a partial
transaction would break this. The raw API has no transactions, so each balance is changed by its own compare-and-swap;
there the sums agree unless an operation failed.

As in TPC-B, each branch has 10 tellers, rows have 100 bytes and history lines 50, and 85 % of the accounts belong to
the teller's branch. The default number of accounts is smaller than TPC-B's 100,000.

Source: TPC Benchmark B, standard specification 2.0, clauses 1 and 3 (transaction profile, scaling, remote accounts).
"""

import dataclasses
import itertools
import random
from collections.abc import Iterator
from typing import Final

from pytikv.client.arguments import prefix_end
from pytikv.errors import ConfigError
from pytikv.tools.bench.stores import Steps, Store
from pytikv.tools.bench.workloads import Check, Operation, Worker, Workload

TELLERS_A_BRANCH: Final = 10
AMOUNT_MAX: Final = 999_999
_ROW_BYTES: Final = 100
_HISTORY_BYTES: Final = 50
_BALANCE_BYTES: Final = 8
_OWN_BRANCH_SHARE: Final = 0.85
_TABLES: Final = ("account", "teller", "branch")


def row(amount: int, size: int = _ROW_BYTES) -> bytes:
    """Return a row: the balance, padded to `size` bytes."""
    return amount.to_bytes(_BALANCE_BYTES, "big", signed=True).ljust(size, b".")


def balance(value: bytes) -> int:
    return int.from_bytes(value[:_BALANCE_BYTES], "big", signed=True)


@dataclasses.dataclass
class TpcB(Workload):
    """A bank of `scale` branches."""

    name = "tpcb"
    operations = ("transfer",)

    prefix: bytes
    scale: int = 1
    accounts_a_branch: int = 10_000
    seed: int = 1

    def __post_init__(self) -> None:
        if self.scale < 1 or self.accounts_a_branch < 1:
            raise ConfigError("scale and accounts_a_branch must be at least 1")
        self.options = {"scale": self.scale, "accounts_a_branch": self.accounts_a_branch, "seed": self.seed}

    def key(self, table: str, number: int) -> bytes:
        return b"%s%s/%010d" % (self.prefix, table.encode(), number)

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        counts = (self.accounts_a_branch, TELLERS_A_BRANCH, 1)
        for table, count in zip(_TABLES, counts, strict=True):
            for number in range(self.scale * count):
                yield self.key(table, number), row(0)

    def worker(self, number: int, store: Store) -> Worker:
        rng, lines = random.Random(f"{self.seed}/{number}"), itertools.count(1)

        def transfer() -> Operation:
            rows = self._draw_rows(rng)
            amount = rng.randrange(-AMOUNT_MAX, AMOUNT_MAX + 1)

            def add(value: bytes | None) -> bytes:
                return row(balance(value or b"") + amount)

            line = b"%shistory/%06d-%010d" % (self.prefix, number, next(lines))
            return "transfer", store.change(dict.fromkeys(rows, add), {line: row(amount, _HISTORY_BYTES)})

        return transfer

    def _draw_rows(self, rng: random.Random) -> list[bytes]:
        """Return the keys of an account, a teller and the teller's branch."""
        teller = rng.randrange(self.scale * TELLERS_A_BRANCH)
        branch = home = teller // TELLERS_A_BRANCH
        if self.scale > 1 and rng.random() >= _OWN_BRANCH_SHARE:
            home = (branch + 1 + rng.randrange(self.scale - 1)) % self.scale
        account = home * self.accounts_a_branch + rng.randrange(self.accounts_a_branch)
        return [self.key("account", account), self.key("teller", teller), self.key("branch", branch)]

    def check(self, store: Store) -> Steps[Check | None]:
        """Compares the four sums."""
        sums = {}
        for table in (*_TABLES, "history"):
            start = b"%s%s/" % (self.prefix, table.encode())
            rows = yield from store.read_all(start, prefix_end(start))
            sums[table] = sum(balance(value) for _, value in rows)
        text = ", ".join(f"{table} {amount}" for table, amount in sums.items())
        is_sound = len(set(sums.values())) == 1
        return Check(is_sound, f"the books {'balance' if is_sound else 'DO NOT BALANCE'}: {text}")
