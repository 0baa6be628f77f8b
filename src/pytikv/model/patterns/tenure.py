"""The row of a lease, and what its holder knows about it. No I/O.

A *tenure* is the time in which one object holds a lease without a break. The holder gets the next token whenever it
acquires the lease again, so a tenure has a range of tokens.
"""

from __future__ import annotations

from typing import NamedTuple


class LeaseRow(NamedTuple):
    """The stored form of a lease. `end_ms` is the expiry in milliseconds of cluster time."""

    token: int = 0
    end_ms: int = 0
    owner: str = ""


class Tenure(NamedTuple):
    """The tokens of a tenure, the commit timestamp of the first one, and the row that it replaced."""

    first_token: int = 0
    last_token: int = 0
    since_ts: int = 0
    replaced: LeaseRow = LeaseRow()

    def has(self, token: int) -> bool:
        """Tell whether a token was given out in this tenure."""
        return 0 < self.first_token <= token <= self.last_token

    def is_next_after(self, row: LeaseRow, at_ms: int) -> bool:
        """Tell whether the lease was free from a moment at which it had `row` until this tenure."""
        return row == self.replaced and row.end_ms <= at_ms


class Claim(NamedTuple):
    """The row that an acquisition writes, and the row that it replaces."""

    old: LeaseRow
    new: LeaseRow
    continues_tenure: bool

    def is_proved_by(self, row: LeaseRow, now_ms: int) -> bool:
        """Tell whether a stored row shows that the holder has acquired the lease again."""
        # After the old row has expired, a rival could have written an equal one.
        return self.continues_tenure and row == self.new and now_ms < self.old.end_ms
