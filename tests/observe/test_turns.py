"""Metrics, traces, profiles and the slow log show the waits for turns, and name where they were."""

import dataclasses
import io
import json
import pickle
import sys

import pytest

import pytikv
from pytikv.model import Table
from pytikv.observe.attribution import Part
from pytikv.observe.metrics import sink
from tests.observe.exporters import exporter, provider, registry
from tests.support.crowds import TRIP_S, add_one, in_simulation, sim, take_seat
from tests.support.scraping import counts, samples

__all__ = ["exporter", "provider", "registry", "sim"]

METRIC = "tikv_txn_turn_wait_seconds"
RANGE = "the range from b'seat/' to b'seat0'"
GUESTS = 4


@dataclasses.dataclass
class Booking:
    flight: int
    guest: int
    gate: str


class Bookings:
    """A table with a rule over its key and one over its index."""

    def __init__(self):
        self.table = Table("observed_booking", Booking, key=("flight", "guest"), index=["gate"])

    async def by_key(self, txn, guest):
        await self.table.select(flight=1).count(txn)
        await self.table.put(txn, Booking(1, guest, "A"))

    async def by_index(self, txn, guest):
        await self.table.select(gate="B").count(txn)
        await self.table.put(txn, Booking(2, guest, "B"))


async def crowd(sim, db, work):
    """Run a crowd, of which all but the first wait once."""
    await sim.rt.gather(*(db.run(work, guest) for guest in range(GUESTS)))


async def connect(sim):
    db, bookings = await sim.connect(), Bookings()
    await bookings.table.put(db, Booking(0, 0, ""))
    return db, bookings


async def pairs_at_rows(sim, db, keys):
    await sim.rt.gather(*(db.run(add_one, key) for key in keys * 2))


@pytest.fixture
def logged_keys():
    pytikv.log_keys(True)
    yield
    pytikv.log_keys(False)


@pytest.fixture
def redacted():
    pytikv.redact_keys(True)
    yield
    pytikv.redact_keys(False)


@pytest.mark.long
@in_simulation
async def test_the_histogram_names_the_table_and_index_or_else_the_range(logged_keys, sim, registry):
    db, bookings = await connect(sim)
    for work in bookings.by_key, bookings.by_index, take_seat:
        await crowd(sim, db, work)
    await pairs_at_rows(sim, db, [b"row"])
    # The labels are index, range and table.
    assert counts(registry, METRIC) == {
        ("", "", "observed_booking"): GUESTS - 1,
        ("gate", "", "observed_booking"): GUESTS - 1,
        ("", RANGE, ""): GUESTS - 1,
        ("", "key b'row'", ""): 1,
    }
    # The three wait for one, two and three transactions, each of which takes several round trips.
    assert 6 * 3 * TRIP_S < samples(registry, f"{METRIC}_sum")["", RANGE, ""] < 6 * 8 * TRIP_S


@pytest.fixture
def few_labels(monkeypatch):
    monkeypatch.setattr(sink, "MAX_RANGES", 2)
    monkeypatch.setattr(sink, "MAX_TABLES", 0)


@pytest.mark.long
@in_simulation
async def test_the_histogram_has_a_limited_number_of_series(logged_keys, few_labels, sim, registry):
    db, bookings = await connect(sim)
    for key in b"a", b"b", b"c", b"d", b"a":
        await pairs_at_rows(sim, db, [key])
    await crowd(sim, db, bookings.by_index)
    assert counts(registry, METRIC) == {
        ("", "key b'a'", ""): 2,
        ("", "key b'b'", ""): 1,
        ("", "(other)", ""): 2,
        ("", "", "(other)"): GUESTS - 1,
    }


@in_simulation
async def test_redacted_keys_appear_nowhere(redacted, logged_keys, sim, registry):
    db = await sim.connect()
    with pytikv.profile() as report:
        await crowd(sim, db, take_seat)
    assert counts(registry, METRIC) == {("", "the range from ? to ?", ""): GUESTS - 1}
    assert "seat" not in f"{report}{report.to_dict()}{report.to_html()}"


@pytest.mark.long
@in_simulation
async def test_a_wait_is_a_span_without_keys(sim, exporter):
    db, bookings = await connect(sim)
    for work in bookings.by_key, bookings.by_index, take_seat:
        await crowd(sim, db, work)
    spans = {span.context.span_id: span for span in exporter.get_finished_spans()}
    waits = [span for span in spans.values() if span.name.startswith("turn")]
    found = [(one.name, one.attributes.get("db.collection.name"), one.attributes.get("tikv.index")) for one in waits]
    assert len(found) == 3 * (GUESTS - 1)
    assert set(found) == {
        ("turn observed_booking", "observed_booking", None),
        ("turn observed_booking", "observed_booking", "gate"),
        ("turn", None, None),
    }
    assert {spans[span.parent.span_id].name for span in waits} == {"txn_turn"}
    assert all(span.attributes["tikv.duration_ms"] > 0 for span in waits)
    assert not any("seat" in str(dict(span.attributes)) for span in waits)


@in_simulation
async def test_a_profile_has_a_part_for_the_waits_and_names_the_range(sim):
    db, bookings = await connect(sim)
    with pytikv.profile() as report:
        await crowd(sim, db, take_seat)
        await crowd(sim, db, bookings.by_index)
    plain, of_index = sorted(report.turns, key=len)
    assert plain == RANGE
    assert of_index.endswith("of index 'gate' of table 'observed_booking'")
    assert sum(report.turns.values()) == pytest.approx(report.parts[Part.TURN])
    assert report.methods["txn_turn"].count == 2 * (GUESTS - 1)
    assert report.parts[Part.TURN] > report.seconds / 4
    assert sum(report.parts.values()) == pytest.approx(report.seconds)

    assert RANGE in str(report)
    assert "'observed_booking'" in str(report)
    assert RANGE in report.flame(200)
    assert json.loads(json.dumps(report.to_dict()))["turns"] == report.turns
    assert pickle.loads(pickle.dumps(report)) == report


@in_simulation
async def test_a_profile_counts_the_wait_for_another_client_as_a_wait_for_the_turn(sim):
    clients = [await sim.connect(watched=True) for _ in range(GUESTS)]
    with pytikv.profile() as report:
        await sim.rt.gather(*(db.run(take_seat, guest) for guest, db in enumerate(clients)))
    assert sim.requests()["KvPessimisticLock"]
    assert {slot.part for slot in report.shares if slot.method == "txn_turn"} == {Part.TURN}


@in_simulation
async def test_a_profile_names_a_limited_number_of_ranges(sim, monkeypatch):
    monkeypatch.setattr(sys.modules[pytikv.profile.__module__], "MAX_TURNS", 2)
    db = await sim.connect()
    with pytikv.profile() as report:
        await pairs_at_rows(sim, db, [b"a", b"b", b"c", b"d"] * 2)
    assert len(report.turns) == 3
    assert "other keys and ranges" in report.turns


@in_simulation
async def test_a_profile_without_a_conflict_shows_no_turn(sim):
    db = await sim.connect()
    with pytikv.profile() as report:
        await db.run(take_seat, 1)
    assert "turn" not in str(report)


@in_simulation
async def test_the_slow_log_names_the_range_of_a_slow_wait(logged_keys, sim):
    stream = io.StringIO()
    with pytikv.logging.json(stream):
        async with await sim.connect(slow_log=10 * TRIP_S) as db:
            await crowd(sim, db, take_seat)
    lines = [json.loads(text) for text in stream.getvalue().splitlines()]
    assert {name for line in lines if line["method"] == "txn_turn" for name in line["phases"]} == {f"turn wait {RANGE}"}


@in_simulation
async def test_by_default_only_a_profile_names_the_keys(sim, registry):
    stream = io.StringIO()
    with pytikv.logging.json(stream, "DEBUG", calls="all"), pytikv.profile() as report:
        async with await sim.connect(slow_log=TRIP_S / 10) as db:
            await pairs_at_rows(sim, db, [b"session_9f8e"])
            await sim.rt.sleep(1)  # the slow log has a limit for each second
            await crowd(sim, db, take_seat)
    assert set(report.turns) == {"key b'session_9f8e'", RANGE}
    assert set(counts(registry, METRIC)) == {("", "key ?", ""), ("", "the range from ? to ?", "")}
    assert "turn wait key ?" in stream.getvalue()
    assert "9f8e'" not in stream.getvalue()
    assert "seat/" not in stream.getvalue()


@in_simulation
async def test_logged_keys_do_not_include_those_of_an_index(logged_keys, sim, caplog):
    db, bookings = await sim.connect(slow_log=10 * TRIP_S), Bookings()
    await bookings.table.put(db, Booking(0, 0, ""))
    await crowd(sim, db, bookings.by_index)
    assert "from ? to ? of index 'gate'" in caplog.text
