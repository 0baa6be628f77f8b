"""Compares what each watch delivered with the versions in the store. `conftest.py` applies it to every test.

The versions are read from the engines that served a subscription, without the code of the change feed: before a garbage
collection, before the engine is closed, and at the end of the test. The rules are those of the simulation
(`watch_judge`).

If the store runs in another process, only the order and the chain of old values can be checked.
"""

import itertools

from pytikv.client.txn.admin.followers import NOTE_PREFIX
from pytikv.client.watch.watch import AsyncWatch
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE
from pytikv.server.feed.subscription import Subscription
from pytikv.server.storage.txn_storage import TxnStorage
from tests.simulation.store_records import RecordingEngine
from tests.simulation.watch_judge import Delivery, _by_key, _fact, differences, early_changes, versions_of

MARKS = {
    "breaks_watches": "lets a watch differ from the store on purpose: a destroyed range, a script or a planted fault"
}


def differences_without_store(delivery):
    """Yield what is wrong with the order and the old values of a delivery."""
    yield from early_changes(delivery)
    got, plan = list(map(_fact, delivery.changes)), delivery.plan
    for facts in [got] if plan.ordered else _by_key(got).values():
        if any(earlier[:3] >= later[:3] for earlier, later in itertools.pairwise(facts)):
            yield "a watch delivered changes twice or out of order"
    for key, facts in _by_key(got).items() if plan.skip_source is None else ():
        if any((earlier.value or None) != later.old for earlier, later in itertools.pairwise(facts)):
            yield f"an old value of {key!r} is not the value that the watch delivered before"


def read_versions(engine):
    return versions_of(engine.scan(CF_WRITE, b"", b""), dict(engine.scan(CF_DEFAULT, b"", b"")))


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
        # A simulation judges its watches itself, because it knows which writes a crash has undone.
        if id(engine) in self._engines or isinstance(engine, RecordingEngine):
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
        if versions is None:
            # Most writes of a follower's note are hidden from watches, so its old values form no chain.
            for delivery in deliveries:
                delivery.changes = [change for change in delivery.changes if not change.key.startswith(NOTE_PREFIX)]
            return [text for delivery in deliveries for text in differences_without_store(delivery)]
        return [text for delivery in deliveries for text in differences(delivery, versions)]
