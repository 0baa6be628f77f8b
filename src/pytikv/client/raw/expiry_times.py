"""Finds the expiry times of scanned raw pairs, for backups and exports.

A TTL takes its own request, and belongs to a value only if that value is the same before and after. API v2 even reports
a deleted key as a key without expiry. Saved like that, a session or a lock would live for ever. A lock may also be back
with the same value, so "no expiry" must be confirmed.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

_ROUNDS: Final = 4
_FEW_KEYS: Final = 64
"""So many keys without expiry are cheap to ask about in every round. More are asked about twice."""


class TimedPair(NamedTuple):
    """A raw pair and the Unix time at which it expires (0: never)."""

    key: bytes
    value: bytes
    expires: int


def with_expiry_times(
    pairs: Iterable[tuple[bytes, bytes]],
    get_ttls: Callable[[Sequence[bytes]], Mapping[bytes, int | None]],
    get_values: Callable[[Sequence[bytes]], Mapping[bytes, bytes]],
    clock: Callable[[], float],
) -> list[TimedPair]:
    """Return the pairs in their order, with present values and expiry times. Pairs that are gone are left out."""
    values = dict(pairs)
    expires: dict[bytes, int] = {}
    asked = list(values)
    for attempt in range(_ROUNDS):
        ttls = get_ttls(asked)
        now = int(clock())
        again = get_values(asked)
        changed = {key: value for key, value in again.items() if key not in ttls or value != values[key]}
        # A key that changes in every round keeps the last expiry time that it had.
        expires |= {key: now + ttl if ttl else 0 for key, ttl in ttls.items() if ttl or key not in changed}
        for key in asked:
            if key not in again:
                del values[key]
        values |= changed
        lasting = [key for key in again if key not in changed and not ttls[key]]
        doubtful = lasting if not attempt or len(lasting) <= _FEW_KEYS else []
        if not (asked := [*changed, *doubtful]):
            break
    return [TimedPair(key, value, expires.get(key, 0)) for key, value in values.items()]
