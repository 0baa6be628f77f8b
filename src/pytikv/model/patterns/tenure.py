"""The row of a lease, and what its holder knows about it. No I/O.

A *tenure* is the time in which one object holds a lease without a break. The holder gets the next token whenever it
acquires the lease again, so a tenure has a range of tokens.
"""

from typing import NamedTuple


class LeaseRow(NamedTuple):
    """The stored form of a lease. `end_ms` is the expiry in milliseconds of cluster time."""

    token: int = 0
    end_ms: int = 0
    owner: str = ""


class Tenure(NamedTuple):
    """One unbroken period of holding a lease: its tokens, its first commit timestamp, and the row that it replaced."""

    first_token: int = 0
    last_token: int = 0
    since_ts: int = 0
    replaced: LeaseRow = LeaseRow()

    def has(self, token: int) -> bool:
        """Return True if a token was given out in this tenure."""
        return 0 < self.first_token <= token <= self.last_token

    def is_next_after(self, row: LeaseRow, at_ms: int) -> bool:
        """Return True if `row` had expired by `at_ms`, and this tenure directly replaced it."""
        return row == self.replaced and row.end_ms <= at_ms


class Claim(NamedTuple):
    """An attempt to acquire a lease, which replaces the row `old` with `new`."""

    old: LeaseRow
    new: LeaseRow
    continues_tenure: bool

    def is_proved_by(self, row: LeaseRow, now_ms: int) -> bool:
        """Return True if the stored `row` proves that this re-acquisition has committed."""
        # After the old row has expired, another process could have written an identical one.
        return self.continues_tenure and row == self.new and now_ms < self.old.end_ms
