"""The matcher and the frontier against a model of a store that sends its rows in any order the protocol allows."""

import random
import types
from collections import Counter

import pytest

from pytikv.client.watch import spill
from pytikv.client.watch.frontier import Frontier
from pytikv.client.watch.inbox import Inbox, changes_of
from pytikv.client.watch.matcher import ROW_BYTES, LateRow, Matcher, Rescan, size_of
from pytikv.client.watch.stores import Place
from pytikv.client.watch.subscriptions import Stream
from pytikv.codec.api import ABOVE_ALL
from pytikv.errors import WatchBroken
from pytikv.proto.cdcpb_pb2 import Event
from tests.simulation.watch_judge import Delivery, differences

KEYS = [bytes([key]) for key in b"abcdefghij"]
START, END = b"b", b"j"
LONG = b"L" * 256
INITIALIZED = Event.Row(type=Event.INITIALIZED)


def row(kind, key, start_ts, commit_ts=0, value=b"", old=None):
    op = Event.Row.DELETE if value is None else Event.Row.PUT
    return Event.Row(type=kind, key=key, start_ts=start_ts, commit_ts=commit_ts, op_type=op, value=value, old_value=old)


class Store:
    """Transactions on a few keys. Like TiKV before 7.0, it sends the rows of all keys to each subscription."""

    def __init__(self, rng):
        self.rng, self.ts, self.most_keys = rng, 10, 3
        self.versions, self.values, self.locks, self.decided = {}, {}, {}, {}
        self.scans, self.live = {}, {}

    def tick(self):
        self.ts += self.rng.randint(1, 2)
        return self.ts

    def send(self, message):
        for queue in self.live.values():
            queue.append(message)

    def value(self):
        return self.rng.choice([None, b"", b"%d" % self.ts, LONG + b"%d" % self.ts])

    def begin(self):
        # A transaction may have begun long before it writes.
        start_ts = self.rng.choice([self.tick(), self.ts - 9])
        if start_ts in self.decided:
            return
        self.decided[start_ts] = None
        keys = [key for key in self.rng.sample(KEYS, self.rng.randint(1, self.most_keys)) if key not in self.locks]
        commit_ts = self.tick() if self.rng.random() < 0.4 else 0
        for key in keys:
            value = self.value()
            if commit_ts:
                self.send(row(Event.COMMITTED, key, start_ts, commit_ts, value, self.values.get(key)))
                self.versions[key, commit_ts], self.values[key] = (start_ts, value, 0), value
            else:
                self.locks[key] = (start_ts, value)
                self.send(self.prewrite(key))

    def prewrite(self, key):
        start_ts, value = self.locks[key]
        return row(Event.PREWRITE, key, start_ts, 0, value, self.values.get(key))

    def rewrite(self, key):
        start_ts, value = self.locks[key]
        if self.decided[start_ts] is None and self.rng.random() < 0.5:
            self.locks[key] = (start_ts, self.value())
        message = self.prewrite(key)
        if self.locks[key][1] is value and len(message.value) > 255:
            message.value = b""
        self.send(message)

    def finish(self, key):
        start_ts, value = self.locks.pop(key)
        if self.decided[start_ts] is None:
            self.decided[start_ts] = self.tick() if self.rng.random() < 0.8 else 0
        if commit_ts := self.decided[start_ts]:
            self.versions[key, commit_ts], self.values[key] = (start_ts, value, 0), value
            self.send(row(Event.COMMIT, key, start_ts, commit_ts, b"" if len(value or b"") > 255 else value))
        else:
            self.send(Event.Row(type=Event.ROLLBACK, key=key, start_ts=start_ts, value=b"p"))

    def resolve(self):
        self.send(min([self.tick(), *(start_ts for start_ts, _ in self.locks.values())]))

    def subscribe(self, part):
        scan, old = [self.prewrite(key) for key in self.locks], {}
        for (key, commit_ts), (start_ts, value, _) in sorted(self.versions.items()):
            if commit_ts > part.resolved:
                scan.append(row(Event.COMMITTED, key, start_ts, commit_ts, value, old.get(key)))
            old[key] = value
        scan.sort(key=lambda one: (one.key, -one.commit_ts if one.commit_ts else -(1 << 62)))
        # A live row may repeat what the scan has too.
        repeated = [one for one in scan if one.commit_ts and self.rng.random() < 0.1]
        self.scans[part], self.live[part] = [*repeated, *scan, INITIALIZED], []

    def next_message(self, part):
        scan, live = self.scans[part], self.live[part]
        if scan and (not live or self.rng.random() < 0.6):
            return scan.pop(0)
        return live.pop(0) if live else None


class Run:
    """Drives a frontier as `Subscriptions` does, with random faults."""

    def __init__(self, seed, ordered, limit):
        self.rng = random.Random(seed)
        self.store, self.limit = Store(self.rng), limit
        self.frontier = Frontier(
            START, END, 10, limit=limit, ordered=ordered, spill=spill.Spill(limit, ordered=ordered)
        )
        self.has_spilled, self.commit_bytes = False, limit
        self.inbox, self.batch = Inbox(10, lambda: None, ordered=ordered), None
        plan = types.SimpleNamespace(
            start_key=START, end_key=END, prefix_bytes=0, ordered=ordered, skip_source=None, is_log=False
        )
        self.delivery, self.borders, self.sheds = Delivery(plan, 10), [], 0

    def end(self, part):
        self.frontier.end(part)
        del self.store.live[part]

    def subscribe(self):
        for part in self.frontier.idle(self.inbox.unread)[:1]:
            low = max([START, *(key for key in self.borders if key <= part.start_key)])
            high = min([END, *(key for key in self.borders if key > part.start_key)])
            for other in self.frontier.overlapping(low, high):
                if other.matcher is not None:
                    self.end(other)
            self.store.subscribe(self.frontier.begin(low, high))

    def receive(self, part):
        frontier, message = self.frontier, self.store.next_message(part)
        if isinstance(message, int):
            frontier.report(part, message)
        elif message is not None:
            try:
                frontier.take(part, [message])
            except Rescan:
                self.end(part)
            self.sheds += bool(frontier.shed(self.inbox.unread))
            self.has_spilled |= bool(frontier.spill.last_ts)
        if part.matcher is not None and part.matcher.is_initialized and self.rng.random() < 0.3:
            frontier.verify(part)
        self.inbox.add(frontier.release_early(part), frontier.ts)
        for spent in [one for one in frontier.parts if one.is_spent]:
            self.end(spent)
        self.inbox.add(frontier.release(self.inbox.unread), frontier.ts)

    def read(self):
        self.batch = self.inbox.after(self.batch)
        self.delivery.changes += changes_of(self.batch, 0, ordered=self.delivery.plan.ordered, skip_source=None)
        self.delivery.position = self.batch.position

    def step(self, *, is_calm):
        rng, store = self.rng, self.store
        if store.locks and rng.random() < 0.3:
            (store.finish if is_calm or rng.random() < 0.8 else store.rewrite)(rng.choice(sorted(store.locks)))
        if not is_calm and rng.random() < 0.2:
            store.begin()
        if not is_calm and store.live and rng.random() < 0.03:
            self.borders = rng.sample(KEYS, rng.randint(0, 3))
            self.end(rng.choice(list(store.live)))
        if rng.random() < 0.1:
            store.resolve()
        if rng.random() < (0.5 if is_calm else 0.05):
            self.read()
        self.inbox.add(self.frontier.release(self.inbox.unread), self.frontier.ts)
        self.subscribe()
        for _ in range(3):
            if store.live:
                self.receive(rng.choice(list(store.live)))
        held = [size_of(part.versions) + (part.matcher.size if part.matcher else 0) for part in self.frontier.parts]
        assert self.frontier.held == sum(held)
        # A portion from the spill ends with a whole commit.
        assert self.frontier.held + self.inbox.unread <= self.limit + self.has_spilled * self.commit_bytes

    def play(self, seed, steps=5000):
        for _ in range(200):
            self.step(is_calm=False)
        for _ in range(steps):
            self.step(is_calm=True)
            if not self.store.locks and self.delivery.position >= max(ts for _, ts in self.store.versions):
                break
        else:
            pytest.fail(f"seed {seed} makes no progress")
        assert not list(differences(self.delivery, self.store.versions)), seed
        self.frontier.spill.clear()


@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.parametrize(("limit", "buffers_in_file"), [(1 << 20, 256), (4096, 0), (4096, 2), (4096, 256)])
def test_every_version_is_delivered_once_within_the_buffer(monkeypatch, ordered, limit, buffers_in_file):
    monkeypatch.setattr(spill, "BUFFERS_IN_FILE", buffers_in_file)
    sheds = spills = 0
    for seed in range(8):
        run = Run(seed, ordered, limit)
        run.play(seed)
        sheds, spills = sheds + run.sheds, spills + run.has_spilled
    assert (bool(sheds), bool(spills)) == (limit == 4096, limit == 4096 and buffers_in_file > 0)


@pytest.mark.long
@pytest.mark.parametrize("limit", [1024, 2048])
def test_an_unordered_watch_delivers_commits_over_the_buffer_once(limit):
    portions = 0
    for seed in range(8):
        run = Run(seed, False, limit)
        run.store.most_keys = len(KEYS)
        run.play(seed)
        portions += run.frontier._portions_end > (0,)
    assert portions


@pytest.mark.long
@pytest.mark.parametrize("ordered", [True, False])
def test_a_backlog_that_fills_the_file_leaves_room_for_commits_over_the_buffer(monkeypatch, ordered):
    monkeypatch.setattr(spill, "BUFFERS_IN_FILE", 40)
    run = Run(0, ordered, 1024)
    store = run.store
    store.most_keys, run.commit_bytes = len(KEYS), run.frontier.spill.commit_limit
    while len(store.versions) < 200:
        store.begin()
        for key in sorted(store.locks):
            store.finish(key)
    run.play(0, steps=40_000)


@pytest.mark.long
def test_an_ordered_watch_delivers_commits_over_the_buffer_once():
    largest = 0
    for seed in range(8):
        run = Run(seed, True, 1024)
        run.store.most_keys, run.commit_bytes = len(KEYS), run.frontier.spill.commit_limit
        run.play(seed)
        largest = max(largest, *Counter(change.commit_ts for change in run.delivery.changes).values())
    assert largest * ROW_BYTES > 1024


def test_parked_parts_continue_together_when_the_reader_has_caught_up():
    frontier = Frontier(b"a", b"c", 10, limit=4096, ordered=True)
    parts = [frontier.begin(b"a", b"b"), frontier.begin(b"b", b"c")]
    for part, ceiling in zip(parts, (12, 15), strict=True):
        part.matcher.lower_ceiling(ceiling)
        frontier.take(part, [INITIALIZED])
        frontier.verify(part)
        frontier.report(part, 30)
        frontier.end(part)
    assert frontier.idle(unread=0) == []
    frontier.release()
    assert frontier.idle(unread=1) == []
    assert frontier.idle(unread=0) == parts


@pytest.mark.parametrize("start_key", [b"", b"s", ABOVE_ALL, ABOVE_ALL + b"\xff"], ids=len)
def test_the_request_for_an_open_range_ends_above_its_start(start_key):
    # A reversed range crashes TiKV.
    stream, requests = Stream(1, 0.0), []
    stream.use(types.SimpleNamespace(send=requests.append))
    part = Frontier(start_key, b"", 10, limit=4096, ordered=True).begin(start_key, b"")
    stream.subscribe(part, Place(1, 1, 1, 1, b"", b""), 0.0)
    assert requests[0].start_key < requests[0].end_key


def initialized(checkpoint=10):
    matcher = Matcher(b"", b"", checkpoint)
    matcher.take([INITIALIZED])
    return matcher


def test_a_commit_without_its_prewrite_needs_a_new_scan_unless_it_is_older_than_the_watch():
    assert initialized().take([row(Event.COMMIT, b"a", 5, 10, b"v")]) == []
    with pytest.raises(Rescan):
        initialized().take([row(Event.COMMIT, b"a", 5, 11, b"v")])


def test_a_prewrite_without_an_end_is_dropped_when_its_key_is_locked_again():
    matcher = initialized()
    for start_ts in range(11, 1000):
        matcher.take([row(Event.PREWRITE, b"a", start_ts, value=b"v")])
    assert matcher.locked_keys(2000) == [(999, b"a")]
    assert len(matcher.take([row(Event.COMMIT, b"a", 999, 1000, b"v")])) == 1
    assert matcher.size == 0


def test_a_change_below_a_resolved_timestamp_is_never_skipped():
    matcher = initialized()
    matcher.reported = 20
    with pytest.raises(LateRow, match="at 20 came after"):
        matcher.take([row(Event.COMMITTED, b"a", 15, 20, b"v")])


def test_a_transaction_over_the_buffer_is_refused_only_when_everything_before_it_was_delivered():
    large = [row(Event.COMMITTED, key, 19, 20, LONG) for key in KEYS]
    frontier = Frontier(b"", b"", 10, limit=4096, ordered=True)
    part = frontier.begin(b"", b"")
    frontier.take(part, [*large, row(Event.COMMITTED, b"z", 11, 12, b"v"), INITIALIZED])
    frontier.shed(0)
    frontier.verify(part)
    frontier.report(part, 30)
    assert ([version[2] for version in frontier.release()], frontier.ts, part.is_spent) == ([b"z"], 19, True)
    frontier.end(part)
    frontier.take(frontier.begin(b"", b""), large)
    with pytest.raises(WatchBroken, match="committed at 20"):
        frontier.shed(0)
