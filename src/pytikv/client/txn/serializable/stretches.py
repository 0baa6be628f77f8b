"""What a read has found, in a form that can be compared with a later read. No I/O.

Keys are users' keys, and an empty end means no limit. Large results are kept as digests. A digest is SHA-256, because
a sum of checksums, such as TiKV's own, misses two values that swap places.
"""

from __future__ import annotations

import itertools
import marshal
import operator
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from pytikv.client.pages import Pair

PAIR_BYTES: Final = 130
"""The memory that a pair takes beside its key and value."""
_JOINED_PAIRS: Final = 4096
_NO_REFERENCES: Final = 2
"""The last version of `marshal` that writes equal objects alike, whether or not they are the same object."""

Range = tuple[bytes, bytes]
_key_of: Final = operator.itemgetter(0)


class Digest(NamedTuple):
    """Stands for a value or for some pairs. `size`: the memory that they would take."""

    sha256: bytes
    size: int


Seen = bytes | Digest | bool | None
"""What was read of a key: its value, only whether it exists, or None for a missing key."""


def _sha256(data: bytes) -> bytes:
    # The import is here because it loads OpenSSL, and only large reads need it.
    import hashlib

    return hashlib.sha256(data).digest()


def digest_of_value(value: bytes) -> Digest:
    """Return the digest of a value."""
    return Digest(_sha256(value), len(value))


def is_as_seen(seen: Seen, value: bytes | None) -> bool:
    """Tell whether a key with this value (None: missing) would be read as before."""
    if isinstance(seen, bool):
        return seen == (value is not None)
    if isinstance(seen, Digest):
        return value is not None and seen == digest_of_value(value)
    return seen == value


def size_of_seen(seen: Seen) -> int:
    """Return the size of the value that was read, as far as it is known."""
    if isinstance(seen, Digest):
        return seen.size
    return len(seen) if isinstance(seen, bytes) else 0


def size_of_pairs(pairs: Sequence[Pair]) -> int:
    """Return the memory that some pairs take."""
    return sum(map(len, itertools.chain.from_iterable(pairs))) + PAIR_BYTES * len(pairs)


def _hash_of(pairs: list[Pair]) -> bytes:
    return _sha256(marshal.dumps(pairs, _NO_REFERENCES))


class Kind(NamedTuple):
    """How a range was scanned. `hides_records`: see `client.txn.for_tables.restores`."""

    keys_only: bool
    hides_records: bool


class Stretch(NamedTuple):
    """The range `[start, end)`, which is not empty, and the stored pairs in it."""

    kind: Kind
    start: bytes
    end: bytes
    pairs: list[Pair] | Digest
    """In ascending order, and without the keys in `own`."""
    length: int
    """The number of these pairs."""
    own: frozenset[bytes]
    """The keys of the range that the transaction had written before the scan. It did not read them from the stores."""

    @property
    def size(self) -> int:
        """The memory that a new read of the pairs takes."""
        return self.pairs.size if isinstance(self.pairs, Digest) else size_of_pairs(self.pairs)

    def folded(self) -> Stretch:
        """Return the stretch with a digest in place of its pairs."""
        if isinstance(self.pairs, Digest) or not self.pairs:
            return self
        return self._replace(pairs=Digest(_hash_of(self.pairs), size_of_pairs(self.pairs)))

    def is_same(self, stored: list[Pair]) -> bool:
        """Tell whether the range, which now has these pairs, would be read as before."""
        found = self._without_own(stored)
        if isinstance(self.pairs, Digest):
            return len(found) == self.length and _hash_of(found) == self.pairs.sha256
        return found == self.pairs

    def first_change(self, stored: list[Pair]) -> bytes | None:
        """Return the first key that differs from `stored`, or None if a digest cannot tell."""
        if isinstance(self.pairs, Digest):
            return None
        changes = set(self.pairs).symmetric_difference(self._without_own(stored))
        return min(map(_key_of, changes), default=None)

    def _without_own(self, stored: list[Pair]) -> list[Pair]:
        return [pair for pair in stored if pair[0] not in self.own] if self.own else stored


def gaps(start: bytes, end: bytes, ranges: Sequence[Range]) -> Iterator[Range]:
    """Return the parts of `[start, end)` between some ranges, which are sorted, disjoint and have an end."""
    for at in range(bisect_right(ranges, start, key=operator.itemgetter(1)), len(ranges)):
        low, high = ranges[at]
        if end and low >= end:
            break
        if start < low:
            yield start, low
        start = high
    if not end or start < end:
        yield start, end


def is_in(key: bytes, ranges: Sequence[Range]) -> bool:
    """Tell whether a key lies in one of some ranges, which are as in `gaps`."""
    at = bisect_right(ranges, key, key=_key_of)
    return at > 0 and key < ranges[at - 1][1]


def joined(stretches: Iterable[Stretch]) -> list[Stretch]:
    """Return fewer stretches that say the same. All must have been read at one timestamp."""
    result: list[Stretch] = []
    for stretch in sorted(stretches, key=lambda one: (one.kind, one.start)):
        both = _join(result[-1], stretch) if result else None
        if both is None:
            result.append(stretch)
        else:
            result[-1] = both
    return result


def _join(first: Stretch, second: Stretch) -> Stretch | None:
    """Return one stretch for two, of which `second` does not begin earlier. None if there is no such stretch."""
    if first == second:
        return first
    if isinstance(first.pairs, Digest) or isinstance(second.pairs, Digest) or first.kind != second.kind:
        return None
    if first.end and first.end < second.start:
        return None
    # Where the two overlap, one may have read a key that the other took from the transaction's writes.
    if (first.own or second.own) and (not first.end or first.end != second.start):
        return None
    if not first.end or (second.end and second.end <= first.end):
        return first
    if first.length + second.length + len(first.own) + len(second.own) > _JOINED_PAIRS:
        return None
    pairs = first.pairs + second.pairs[bisect_left(second.pairs, first.end, key=_key_of) :]
    return Stretch(first.kind, first.start, second.end, pairs, len(pairs), first.own | second.own)
