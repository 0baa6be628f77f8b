"""The bank test: transfers between accounts must never change the total in any snapshot.

A transaction that reads all accounts must find the initial total, and no negative balance if transfers refuse to
overdraw. If one read has a wrong total and the next read has the right total, the anomaly is read skew. If the total
stays wrong, a write was lost or applied twice.
"""

import dataclasses
from collections.abc import Iterable, Mapping

_SHOWN = 5


@dataclasses.dataclass(frozen=True, slots=True)
class BankReport:
    """The result. `problems` describes the wrong snapshots."""

    snapshots: int
    total: int
    problems: tuple[str, ...]

    @property
    def ok(self) -> bool:
        """Whether every snapshot had the right total."""
        return not self.problems

    def describe(self) -> str:
        """Return a summary."""
        if self.ok:
            return f"bank: {self.snapshots} snapshots, each with a total of {self.total}"
        head = f"bank: {len(self.problems)} of {self.snapshots} snapshots are wrong"
        return "\n".join([head, *self.problems[:_SHOWN]])


def check_bank(
    snapshots: Iterable[tuple[str, Mapping[bytes, int]]], accounts: Mapping[bytes, int], *, overdraft: bool = False
) -> BankReport:
    """Check snapshots, given as pairs of a name and the balance of each account.

    `accounts` are the initial balances. Every snapshot must contain the same accounts. `overdraft` allows negative
    balances.
    """
    total = sum(accounts.values())
    problems: list[str] = []
    count = 0
    for name, balances in snapshots:
        count += 1
        if balances.keys() != accounts.keys():
            missing = sorted(accounts.keys() - balances.keys())
            unknown = sorted(balances.keys() - accounts.keys())
            problems.append(f"{name}: missing accounts {missing}, unknown accounts {unknown}")
        elif sum(balances.values()) != total:
            problems.append(f"{name}: the total is {sum(balances.values())}, not {total}: {dict(balances)}")
        elif not overdraft and min(balances.values(), default=0) < 0:
            problems.append(f"{name}: an account has a negative balance: {dict(balances)}")
    return BankReport(count, total, tuple(problems))
