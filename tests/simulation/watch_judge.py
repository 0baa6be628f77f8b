"""Compare what watches delivered with the versions in the store. Nothing here uses the code of the change feed.

* A watch must have delivered exactly the versions up to its position, with their values and old values: once, in commit
  order or for each key in order. Above its position it may have delivered the next ones.
* Reserved records are left out, unless the watch begins among the reserved keys.
* The changes that `transactions` returns together must be one whole transaction.
* The watches of a consumer that restarts must have delivered every version at least once.
"""

import dataclasses
import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.client.watch.changes import Change
from pytikv.client.watch.options import WatchPlan
from pytikv.server.mvcc.keys import data_key, split_data_key, wire_key
from pytikv.server.mvcc.records import WriteType, decode_write

_FIRST_HIDDEN_SOURCE: Final = 256
_RESERVED: Final = b"\xff\xffpytikv/unfinished/"
_RECORDS: Final = _RESERVED + b"record/"

Versions = dict[tuple[bytes, int], tuple[int, bytes | None, int]]
"""The start_ts, the value (None: deleted) and the txn_source, by wire key and commit_ts."""


class Fact(NamedTuple):
    """The fields of a change that the store determines."""

    commit_ts: int
    start_ts: int
    key: bytes
    value: bytes | None
    old: bytes | None
    source: int


@dataclasses.dataclass(slots=True)
class Delivery:
    """What one watch has returned. `position` is its last `resume_ts`."""

    plan: WatchPlan
    start_ts: int
    position: int = 0
    changes: list[Change] = dataclasses.field(default_factory=list)
    transactions: list[Sequence[Change]] = dataclasses.field(default_factory=list)
    """The groups in which `transactions` returned the changes, if it was used."""


def versions_of(records: Iterable[tuple[bytes, bytes]], long_values: Mapping[bytes, bytes]) -> Versions:
    """Return the versions in the pairs of the column families `write` and `default`."""
    versions: Versions = {}
    for stored, data in records:
        (key, commit_ts), write = split_data_key(stored), decode_write(data)
        value = write.short_value if write.write_type is WriteType.PUT else None
        if write.write_type is WriteType.PUT and value is None:
            value = long_values.get(data_key(key, write.start_ts))
        if write.write_type in (WriteType.PUT, WriteType.DELETE):
            versions[wire_key(key), commit_ts] = (write.start_ts, value, write.txn_source)
    return versions


def owed_changes(versions: Versions, plan: WatchPlan, start_ts: int) -> list[Fact]:
    """Return the changes that a watch from `start_ts` must deliver, in commit order."""
    owed: list[Fact] = []
    shows_records = plan.is_log or plan.start_key[plan.prefix_bytes :] >= _RESERVED
    last: dict[bytes, bytes | None] = {}
    for (key, commit_ts), (began, value, source) in sorted(versions.items()):
        old, last[key] = last.get(key), value
        is_inside = plan.start_key <= key and (not plan.end_key or key < plan.end_key)
        if not shows_records and key.startswith(_RECORDS, plan.prefix_bytes):
            continue
        if is_inside and commit_ts > start_ts and source < _FIRST_HIDDEN_SOURCE and source != plan.skip_source:
            owed.append(Fact(commit_ts, began, key[plan.prefix_bytes :], value, old or None, source))
    return sorted(owed, key=lambda fact: fact[:3])


def early_changes(delivery: Delivery) -> Iterator[str]:
    """Yield the changes that a watch delivered after it had reported their position."""
    position = delivery.start_ts
    for change in delivery.changes:
        if change.commit_ts <= position:
            yield f"a watch delivered {change.key!r} at {change.commit_ts} after the position {position}"
        position = max(position, change.resume_ts)


def differences(delivery: Delivery, versions: Versions) -> Iterator[str]:
    """Yield what is wrong with a delivery."""
    yield from early_changes(delivery)
    got, owed = list(map(_fact, delivery.changes)), owed_changes(versions, delivery.plan, delivery.start_ts)
    position = max(delivery.start_ts, delivery.position, *(change.resume_ts for change in delivery.changes))
    if delivery.plan.ordered:
        yield from _first_difference(got, owed, position)
        yield from _torn(delivery.transactions, owed)
        return
    mine, theirs = _by_key(got), _by_key(owed)
    for key in sorted(mine.keys() | theirs.keys()):
        yield from _first_difference(mine[key], theirs[key], position)


def gaps(deliveries: Sequence[Delivery], versions: Versions) -> Iterator[str]:
    """Yield the first version up to the last position that none of a consumer's watches delivered."""
    first, last = deliveries[0], deliveries[-1]
    got = {_fact(change) for delivery in deliveries for change in delivery.changes}
    for fact in owed_changes(versions, first.plan, first.start_ts):
        if fact.commit_ts <= max(last.start_ts, last.position) and fact not in got:
            yield f"none of a consumer's {len(deliveries)} watches delivered {fact!r:.200}"
            return


def _fact(change: Change) -> Fact:
    return Fact(change.commit_ts, change.start_ts, change.key, change.value, change.old, change.source)


def _by_key(facts: Iterable[Fact]) -> defaultdict[bytes, list[Fact]]:
    found: defaultdict[bytes, list[Fact]] = defaultdict(list)
    for fact in facts:
        found[fact.key].append(fact)
    return found


def _first_difference(got: list[Fact], owed: list[Fact], position: int) -> Iterator[str]:
    for mine, theirs in itertools.zip_longest(got, owed):
        if mine != theirs and (mine is not None or theirs.commit_ts <= position):
            yield f"a watch delivered {mine!r:.200} where the store has {theirs!r:.200}"
            return


def _torn(transactions: Iterable[Sequence[Change]], owed: list[Fact]) -> Iterator[str]:
    sizes = Counter(fact[:2] for fact in owed)
    for changes in transactions:
        names = {_fact(change)[:2] for change in changes}
        if len(names) > 1 or any(sizes[name] != len(changes) for name in names):
            yield f"a watch grouped {[change.key for change in changes]}, which is not one whole transaction"
