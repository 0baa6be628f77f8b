"""The results of reads, in a form that can be compared with a later read. No I/O.

Keys are user keys, and an empty end means no limit. Large results are kept as digests. A digest is SHA-256, because a
sum of checksums, such as TiKV's own, misses two values that swap places.
"""

import itertools
import marshal
import operator
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from pytikv.client.pages import Pair

PAIR_BYTES: Final = 130
"""The memory that a pair takes beside its key and value."""
_JOINED_PAIRS: Final = 4096
_NO_REFERENCES: Final = 2
"""The last `marshal` version whose output depends only on the values, and not on the identity of objects."""

Range = tuple[bytes, bytes]
_key_of: Final = operator.itemgetter(0)


class Digest(NamedTuple):
    """The hash of a value or of a list of pairs, and the `size` that they would take in memory."""

    sha256: bytes
    size: int


class Parts(NamedTuple):
    """A value of which only some parts were used."""

    whole: bytes | Digest
    digests: Mapping[ValuePart, Digest | None]
    """The digest of each used part. It is None if `whole` is the value, from which the part can be computed."""

    def holds_for(self, value: bytes) -> bool:
        """Return True if `value` agrees with the value that was read in all the parts that were used."""
        return is_as_seen(self.whole, value) or all(self._has(part, value) for part in self.digests)

    def _has(self, part: ValuePart, value: bytes) -> bool:
        if isinstance(self.whole, bytes):
            return is_same_part(part, self.whole, value)
        found = part(value)
        return found is not None and digest_of_value(found) == self.digests[part]


Seen = bytes | Digest | Parts | bool | None
"""What was read of a key: its value, parts of it, only whether it exists, or None for a missing key."""


def both(first: Seen, second: Seen) -> Seen:
    """Combine two reads of one key at one timestamp into a `Seen` that covers what either has used."""
    if not isinstance(first, Parts):
        return first
    if not isinstance(second, Parts):
        return second
    whole = first.whole if isinstance(first.whole, bytes) else second.whole
    return Parts(whole, {**first.digests, **second.digests})


def _sha256(data: bytes) -> bytes:
    # The import is here because it loads OpenSSL, and only large reads need it.
    import hashlib

    return hashlib.sha256(data).digest()


def digest_of_value(value: bytes) -> Digest:
    """Return the digest of a value."""
    return Digest(_sha256(value), len(value))


def is_as_seen(seen: Seen, value: bytes | None) -> bool:
    """Return True if reading a key that now has `value` (None: missing) would give the result `seen`."""
    if isinstance(seen, bool):
        return seen == (value is not None)
    if isinstance(seen, Digest):
        return value is not None and seen == digest_of_value(value)
    if isinstance(seen, Parts):
        return value is not None and seen.holds_for(value)
    return seen == value


def size_of_seen(seen: Seen) -> int:
    """Return the size of the value that was read, as far as it is known."""
    if isinstance(seen, Parts):
        seen = seen.whole
    if isinstance(seen, Digest):
        return seen.size
    return len(seen) if isinstance(seen, bytes) else 0


def size_of_pairs(pairs: Sequence[Pair]) -> int:
    """Return the memory that some pairs take."""
    return sum(map(len, itertools.chain.from_iterable(pairs))) + PAIR_BYTES * len(pairs)


def _hash_of(pairs: list[Pair]) -> bytes:
    return _sha256(marshal.dumps(pairs, _NO_REFERENCES))


class ScanKind(NamedTuple):
    """How a range was scanned. `hides_records`: see `client.txn.reads.restores`."""

    keys_only: bool
    hides_records: bool
    part: ValuePart | None = None
    """What was used of each value, or None for all of it. After folding, whole values are compared anyway."""


class ReadRange(NamedTuple):
    """A non-empty key range `[start, end)` that a scan has read, and the stored pairs that it found there."""

    kind: ScanKind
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

    def folded(self) -> ReadRange:
        """Return a copy in which a digest replaces the pairs."""
        if isinstance(self.pairs, Digest) or not self.pairs:
            return self
        return self._replace(pairs=Digest(_hash_of(self.pairs), size_of_pairs(self.pairs)))

    def is_same(self, stored: list[Pair]) -> bool:
        """Return True if a scan that now finds the pairs `stored` would give the same result as before."""
        found = self._without_own(stored)
        if isinstance(self.pairs, Digest):
            return len(found) == self.length and _hash_of(found) == self.pairs.sha256
        if found == self.pairs:
            return True
        return self.kind.part is not None and self.first_change(stored) is None

    def first_change(self, stored: list[Pair]) -> bytes | None:
        """Return the first key whose pair in `stored` differs, or None if none does or only a digest is left."""
        if isinstance(self.pairs, Digest):
            return None
        old, new = dict(self.pairs), dict(self._without_own(stored))
        changed = (key for key in sorted(old.keys() | new.keys()) if not self._is_alike(old.get(key), new.get(key)))
        return next(changed, None)

    def is_changed_by(self, key: bytes, new: bytes | None) -> bool:
        """Return True if writing `new` (None: a deletion) to `key` would change the result of this scan."""
        if isinstance(self.pairs, Digest):
            return True
        at = bisect_left(self.pairs, key, key=_key_of)
        old = self.pairs[at][1] if at < len(self.pairs) and self.pairs[at][0] == key else None
        # A count does not depend on values.
        if self.kind.keys_only and self.kind.part is None:
            return (old is None) != (new is None)
        return not self._is_alike(old, new)

    def is_changed_by_any(self, writes: Mapping[bytes, bytes | None]) -> bool:
        """Like `is_changed_by`, for several keys of the range."""
        if self.kind.part is existence and not isinstance(self.pairs, Digest) and 2 * len(writes) > self.length:
            # An update of a query's rows writes most keys, so one set is cheaper than a search for each.
            stored = set(map(_key_of, self.pairs))
            return any((key in stored) == (new is None) for key, new in writes.items())
        return any(itertools.starmap(self.is_changed_by, writes.items()))

    def _is_alike(self, old: bytes | None, new: bytes | None) -> bool:
        if old is None or new is None or self.kind.part is None:
            return old == new
        return is_same_part(self.kind.part, old, new)

    def _without_own(self, stored: list[Pair]) -> list[Pair]:
        return [pair for pair in stored if pair[0] not in self.own] if self.own else stored


def gaps(start: bytes, end: bytes, ranges: Sequence[Range]) -> Iterator[Range]:
    """Yield the parts of `[start, end)` that lie outside `ranges`, which are sorted, disjoint and bounded."""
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
    """Return True if `key` lies in one of `ranges`, which are sorted, disjoint and bounded."""
    at = bisect_right(ranges, key, key=_key_of)
    return at > 0 and key < ranges[at - 1][1]


def joined(read_ranges: Iterable[ReadRange]) -> list[ReadRange]:
    """Merge duplicate, overlapping and adjacent ranges where possible. All were read at the same timestamp."""
    result: list[ReadRange] = []
    # Value parts cannot be sorted, so the kinds are numbered in the order of their appearance.
    numbers: dict[ScanKind, int] = {}
    for read_range in sorted(read_ranges, key=lambda one: (numbers.setdefault(one.kind, len(numbers)), one.start)):
        longer = _join(result[-1], read_range) if result else None
        if longer is None:
            result.append(read_range)
        else:
            result[-1] = longer
    return result


def _join(first: ReadRange, second: ReadRange) -> ReadRange | None:
    """Merge two read ranges, or return None if that is not possible. `second` does not begin before `first`."""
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
    return ReadRange(first.kind, first.start, second.end, pairs, len(pairs), first.own | second.own)


# --- parts ------------------------------------------------------------------------------------------------------------
# Reads that use only a part of a value, such as some fields of a row.
#
# The caller knows the format of its values, and says what it has used with a function, a `ValuePart`. The check calls
# that function only if the bytes have changed. So a value that is kept costs no decoding unless somebody writes it.


class ValuePart(Protocol):
    """A function that extracts what a read uses of a value. Objects for the same part are equal and hash alike."""

    def __call__(self, value: bytes, /) -> bytes | None:
        """Return the bytes of `value` that the read depends on, or None if all of it may matter. Never raises."""
        ...


def existence(value: bytes) -> bytes:
    """The `ValuePart` of a read that only asks whether a key exists."""
    return b""


def is_same_part(part: ValuePart, old: bytes, new: bytes) -> bool:
    """Return True if the values `old` and `new` have the same `part`."""
    if old == new:
        return True
    before = part(old)
    return before is not None and before == part(new)
