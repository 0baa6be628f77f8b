"""Compares what each watch delivered with the versions in the store. `conftest.py` applies it to every test.

The versions are read from the engines that served a subscription, without the code of the change feed: before a garbage
collection, before the engine is closed, and at the end of the test. A watch must have delivered exactly the versions up
to its position, with their values and old values. Above its position it may have delivered the next ones, in order.

If the store runs in another process, only the order and the chain of old values can be checked.
"""

import dataclasses
import itertools
from collections import defaultdict

from pytikv.client.watch.watch import AsyncWatch
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE
from pytikv.server.feed.subscription import Subscription
from pytikv.server.mvcc.keys import data_key, split_data_key, wire_key
from pytikv.server.mvcc.records import WriteType, decode_write
from pytikv.server.storage.txn_storage import TxnStorage

MARKS = {
    "breaks_watches": "lets a watch differ from the store on purpose: by delete_range, a script or a planted fault"
}


@dataclasses.dataclass
class Delivery:
    """What one watch has returned."""

    plan: object
    start_ts: int
    position: int = 0
    changes: list = dataclasses.field(default_factory=list)


def read_versions(engine):
    """Return `{(wire key, commit_ts): (start_ts, value or None, txn_source)}`."""
    versions = {}
    for stored, data in engine.scan(CF_WRITE, b"", b""):
        (key, commit_ts), write = split_data_key(stored), decode_write(data)
        if write.write_type is WriteType.DELETE:
            versions[wire_key(key), commit_ts] = (write.start_ts, None, write.txn_source)
        elif write.write_type is WriteType.PUT:
            value = write.short_value
            if value is None:
                value = engine.get(CF_DEFAULT, data_key(key, write.start_ts))
            versions[wire_key(key), commit_ts] = (write.start_ts, value, write.txn_source)
    return versions


def expected_changes(versions, plan, start_ts):
    """Return the changes that a watch owes, in commit order, in the form of `_fact`."""
    owed, last = [], {}
    for (key, commit_ts), (began, value, source) in sorted(versions.items()):
        old, last[key] = last.get(key), value
        is_inside = plan.start_key <= key and (not plan.end_key or key < plan.end_key)
        if is_inside and commit_ts > start_ts and source < 256 and source != plan.skip_source:
            owed.append((commit_ts, began, key[plan.prefix_bytes :], value, old or None, source))
    return sorted(owed, key=lambda fact: fact[:3])


def _fact(change):
    return change.commit_ts, change.start_ts, change.key, change.value, change.old, change.source


def _by_key(facts):
    found = defaultdict(list)
    for fact in facts:
        found[fact[2]].append(fact)
    return found


def _first_difference(got, owed, position):
    for mine, theirs in itertools.zip_longest(got, owed):
        if mine != theirs and (mine is not None or theirs[0] <= position):
            yield f"a watch delivered {mine!r:.200} where the store has {theirs!r:.200}"
            return


def differences(delivery, versions):
    """Yield what is wrong with a delivery. `versions` is None if the store cannot be read."""
    plan, changes = delivery.plan, delivery.changes
    got = list(map(_fact, changes))
    position = delivery.start_ts
    for change in changes:
        if change.commit_ts <= position:
            yield f"a watch delivered {change.key!r} at {change.commit_ts} after the position {position}"
        position = max(position, change.resume_ts)
    if versions is None:
        yield from _without_store(got, plan)
        return
    owed, position = expected_changes(versions, plan, delivery.start_ts), max(position, delivery.position)
    if plan.ordered:
        yield from _first_difference(got, owed, position)
        return
    mine, theirs = _by_key(got), _by_key(owed)
    for key in sorted(mine.keys() | theirs.keys()):
        yield from _first_difference(mine[key], theirs[key], position)


def _without_store(got, plan):
    for facts in [got] if plan.ordered else _by_key(got).values():
        if any(earlier[:3] >= later[:3] for earlier, later in itertools.pairwise(facts)):
            yield "a watch delivered changes twice or out of order"
    for key, facts in _by_key(got).items() if plan.skip_source is None else ():
        if any((earlier[3] or None) != later[4] for earlier, later in itertools.pairwise(facts)):
            yield f"an old value of {key!r} is not the value that the watch delivered before"


class Witness:
    """Records the deliveries of all watches, and the engines behind them."""

    def __init__(self, patch):
        self._deliveries = []
        self._engines = {}
        self._versions = None
        self._after(patch, AsyncWatch, "_take", lambda watch, _: self._note(watch, ()))
        self._after(patch, AsyncWatch, "_pop", lambda watch, change: self._note(watch, [change]))
        self._after(patch, AsyncWatch, "_pop_transaction", lambda watch, txn: self._note(watch, txn.changes))
        self._before(patch, Subscription, "begin", lambda _, engine, *rest: self._follow(engine))
        self._before(patch, TxnStorage, "gc_step", self._before_gc)

    @staticmethod
    def _after(patch, owner, name, note):
        method = getattr(owner, name)

        def noted(watch):
            result = method(watch)
            note(watch, result)
            return result

        patch.setattr(owner, name, noted)

    @staticmethod
    def _before(patch, owner, name, note):
        method = getattr(owner, name)

        def noted(*arguments, **options):
            note(*arguments, **options)
            return method(*arguments, **options)

        patch.setattr(owner, name, noted)

    def _note(self, watch, changes):
        # The tests of tables compare their records with snapshots.
        if type(watch) is not AsyncWatch:
            return
        if not hasattr(watch, "witnessed"):
            watch.witnessed = Delivery(watch._plan, int(watch.start_ts))
            self._deliveries.append(watch.witnessed)
        watch.witnessed.changes += changes
        watch.witnessed.position = watch._position

    def _follow(self, engine):
        if id(engine) in self._engines:
            return
        self._engines[id(engine)] = engine
        close = engine.close

        def close_after_reading():
            self._read(engine)
            self._engines.pop(id(engine), None)
            close()

        engine.close = close_after_reading

    def _before_gc(self, storage, safe_point, position=b"", *_, **__):
        if not position:
            self._read(storage.engine)

    def _read(self, engine):
        if id(engine) in self._engines:
            self._versions = read_versions(engine) | (self._versions or {})

    def findings(self):
        """Return what is wrong with the deliveries since the last call."""
        for engine in list(self._engines.values()) if self._deliveries else ():
            self._read(engine)
        deliveries, versions = self._deliveries, self._versions
        self._deliveries, self._engines, self._versions = [], {}, None
        return [text for delivery in deliveries for text in differences(delivery, versions)]
