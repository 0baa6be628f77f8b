"""Concurrent one-line writes commit with one request. Each keeps its own result, error, deadline and outcome."""

import dataclasses

import pytest

import pytikv
from pytikv import CommitUndetermined, KeyLocked, Outcome, TikvError
from pytikv.client.txn import one_line_calls
from pytikv.model import RowExists, Table
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.crowds import TRIP_S, in_simulation
from tests.support.recording_sink import recorder
from tests.support.tapped_streams import sim, tap

__all__ = ["recorder", "sim", "tap"]

KEYS = [b"key %d" % number for number in range(6)]


@dataclasses.dataclass
class User:
    id: int
    email: str
    visits: int = 0


async def busy(sim, tap, **options):
    """Return a client whose next calls get their timestamps in one response."""
    db = await sim.connect(**options)
    await sim.rt.gather(*map(db.get, KEYS))
    tap.names()
    return db


async def result_of(call):
    try:
        return await call
    except TikvError as error:
        return error


async def results_of(sim, calls):
    return await sim.rt.gather(*map(result_of, calls))


async def within(block, call):
    with block:
        return await call


async def counters(db):
    return [int(await db.get(key) or 0) for key in KEYS]


def sizes(tap):
    return sorted(len(request.mutations) for request in tap.requests("KvPrewrite"))


@in_simulation
async def test_writes_of_one_region_take_one_request_and_no_more_time(sim, tap):
    db = await busy(sim, tap)
    await db.put(b"doomed", b"1")
    await sim.rt.gather(*map(db.get, KEYS))
    tap.names()
    assert await sim.seconds_of(*(db.put(key, key) for key in KEYS), db.delete(b"doomed")) < 2.5 * TRIP_S
    assert tap.names() == {"KvPrewrite": 1}
    assert await db.snapshot().batch_get([*KEYS, b"doomed"]) == {key: key for key in KEYS}


@in_simulation
async def test_groups_are_bounded_and_stay_in_their_region(sim, tap):
    db = await sim.connect()
    await db.split([b"m"])
    await sim.rt.gather(db.get(b"a"), db.get(b"b"), db.get(b"z"))
    tap.names()
    keys = [b"a%d" % number for number in range(40)] + [b"z1", b"z2", b"z3"]
    await sim.rt.gather(*(db.put(key, b"1") for key in keys), db.put(b"large", bytes(5000)))
    assert sizes(tap) == [1, 3, 8, 32]


@in_simulation
async def test_run_and_begin_keep_their_own_ids(sim, tap):
    db = await busy(sim, tap)
    await sim.rt.gather(*(db.run(lambda txn, key: txn.put(key, b"1"), key, causal=True) for key in KEYS))
    assert sizes(tap) == [1] * len(KEYS)


@in_simulation
async def test_deadlines_traces_and_records_do_not_prevent_sharing(sim, tap, recorder):
    db = await busy(sim, tap)
    recorder.clear()
    blocks = [pytikv.deadline(1), pytikv.deadline(3), pytikv.context(trace_id="1" * 32), pytikv.context(tenant_id="t")]
    low = [within(pytikv.context(priority="low"), db.put(key, b"1")) for key in KEYS[4:]]
    await sim.rt.gather(*(within(block, db.put(key, b"1")) for block, key in zip(blocks, KEYS, strict=False)), *low)
    assert {(len(one.mutations), one.context.priority) for one in tap.requests("KvPrewrite")} == {(4, 0), (2, 1)}
    commits = [record for record in recorder.ended if record.method == "txn_commit"]
    assert [record.attributes["outcome"] for record in commits] == ["applied"] * 6
    steps = [(step.kind, step.name) for record in commits for step in record.steps]
    assert (steps.count(("phase", "prewrite")), steps.count(("rpc", "KvPrewrite"))) == (6, 6)


@in_simulation
async def test_a_write_never_gets_the_rpc_timeout_of_another(sim, tap):
    db = await busy(sim, tap)
    impatient = db.with_options(rpc_timeout=0.05)
    await sim.rt.gather(impatient.put(b"other", b"1"), *(db.put(key, b"1") for key in KEYS))
    assert sizes(tap) == [1, len(KEYS)]


@in_simulation
async def test_only_the_insert_of_a_taken_key_fails(sim, tap):
    db = await busy(sim, tap)
    users = Table("user", User, key="id", unique=["email"])
    await users.insert(db, User(0, "first"))
    await sim.rt.gather(*map(db.get, KEYS))
    tap.names()
    results = await results_of(sim, [users.insert(db, User(id, f"user {id}")) for id in range(4)])
    assert [isinstance(result, RowExists) for result in results] == [True, False, False, False]
    assert max(sizes(tap)) == 8
    assert [user.email for user in await users.select().all(db)] == ["first", "user 1", "user 2", "user 3"]


@in_simulation
async def test_a_locked_key_delays_only_its_own_writer(sim, tap):
    db = await busy(sim, tap)
    holder = await (await sim.connect()).begin(pessimistic=True)
    await holder.lock_keys(KEYS[:1])
    blocked = result_of(within(pytikv.deadline(1), db.put(KEYS[0], b"1")))
    error, seconds = await sim.rt.gather(blocked, sim.seconds_of(*(db.put(key, b"1") for key in KEYS[1:])))
    assert (type(error), error.outcome) == (KeyLocked, Outcome.NOT_APPLIED)
    assert seconds < 3.5 * TRIP_S
    await holder.rollback()
    assert await counters(db) == [0, 1, 1, 1, 1, 1]


def region_error(**kind):
    return kvrpcpb.PrewriteResponse(region_error=errorpb.Error(**kind)).SerializeToString()


FAULTS = {
    "lost response": lambda _: None,
    "unreadable response": lambda _: b"\xff\xff",
    "undetermined result": lambda _: region_error(undetermined_result=errorpb.UndeterminedResult()),
    "stale command": lambda _: region_error(stale_command=errorpb.StaleCommand()),
    "late request": 6.0,
}


@pytest.mark.parametrize("fault", FAULTS)
@in_simulation
async def test_a_group_in_doubt_is_applied_once(sim, tap, fault):
    db = await busy(sim, tap)
    tap.faults["KvPrewrite"] = FAULTS[fault]
    results = await sim.rt.gather(*(one_line_calls.write(db, put_timestamp, key) for key in KEYS))
    assert sizes(tap) == ([1] * len(KEYS) if fault == "late request" else []) + [len(KEYS)]
    await sim.rt.sleep(10)
    assert [await db.get(key) for key in KEYS] == results
    # If a late request had been applied too, it would have left an earlier version.
    assert await db.snapshot(min(map(int, results))).batch_get(KEYS) == {}
    await sim.assert_nothing_is_left()


@in_simulation
async def test_the_write_of_a_member_that_has_returned_is_not_sent_again(sim, tap):
    db = await busy(sim, tap, rpc_timeout=0.5)
    tap.faults["KvPrewrite"] = 20.0
    hurried = within(pytikv.deadline(0.2), db.put(KEYS[0], b"1"))
    error, *others = await results_of(sim, [hurried, *(db.put(key, b"1") for key in KEYS[1:])])
    assert (type(error), others) == (CommitUndetermined, [None] * 5)
    await sim.rt.sleep(30)
    assert await counters(db) == [0, 1, 1, 1, 1, 1]


@in_simulation
async def test_a_group_of_large_writes_fits_into_one_request_and_is_applied_once(sim, tap):
    db = await busy(sim, tap)
    tap.faults["KvPrewrite"] = lambda _: None
    await sim.rt.gather(*(db.put(b"large %d" % number, bytes(3900)) for number in range(32)))
    assert sizes(tap) == [16, 16]


@in_simulation
async def test_a_member_that_times_out_has_the_request_in_its_record(sim, tap, recorder):
    db = await busy(sim, tap)
    tap.faults["KvPrewrite"] = 1.0
    recorder.clear()
    await results_of(sim, [within(pytikv.deadline(0.1), db.put(KEYS[0], b"1")), db.put(KEYS[1], b"1")])
    steps = [(step.status, step.store) for _, step in recorder.steps if step.name == "KvPrewrite"]
    assert steps == [("DEADLINE_EXCEEDED", "server:20160"), ("ok", "server:20160")]


@in_simulation
async def test_after_a_refusal_some_writes_go_alone(sim, tap):
    db = await busy(sim, tap)
    holder = await (await sim.connect()).begin(pessimistic=True)
    await holder.lock_keys(KEYS[:1])
    await sim.rt.gather(sim.after(0.1, holder.rollback()), db.put(KEYS[0], b"1"), db.put(KEYS[1], b"1"))
    await sim.rt.gather(*map(db.get, KEYS))
    tap.names()
    await sim.rt.gather(*(db.put(b"%d" % number, b"1") for number in range(20)))
    assert sizes(tap) == [1] * 16 + [4]


@in_simulation
async def test_writes_that_time_out_in_a_queue_are_not_applied(sim, tap):
    db = await busy(sim, tap, bulkhead={"max_in_flight": 1, "max_queue": 100, "max_queue_s": 5.0})
    tap.faults["KvGet"] = 1.0
    puts = [sim.after(0.1, within(pytikv.deadline(0.2 + at / 100), db.put(key, b"1"))) for at, key in enumerate(KEYS)]
    _, *errors = await results_of(sim, [db.get(b"slow"), *puts])
    assert [error.outcome for error in errors] == [Outcome.NOT_APPLIED] * len(KEYS)


@pytest.mark.parametrize("guard", ["breaker", "retry_budget"])
@in_simulation
async def test_a_group_in_doubt_outlasts_the_guards(sim, tap, guard):
    db = await busy(sim, tap, **{guard: {"breaker": {"min_calls": 1}, "retry_budget": 0.001}[guard]})
    tap.faults["KvPrewrite"] = lambda _: None
    assert await results_of(sim, [db.put(key, b"1") for key in KEYS]) == [None] * len(KEYS)


async def put_timestamp(txn, key):
    """Write the attempt's timestamp, and return it."""
    value = b"%d" % txn.start_ts
    await txn.put(key, value)
    return value


@dataclasses.dataclass
class Limit:
    """A condition that holds below `until`, and fails when it is renewed."""

    until: int

    def begin_commit(self):
        return True

    def holds_until(self):
        return self.until

    async def renew(self, txn_id):
        raise pytikv.AssertionFailed("the condition has failed")

    def end_commit(self):
        pass


async def limited(txn, key, seconds):
    txn._conditions[key] = Limit(txn.start_ts + pytikv.Timestamp.compose(int(seconds * 1000)))
    await txn.put(key, b"1")


@in_simulation
async def test_a_failed_condition_fails_only_its_member(sim, tap):
    db = await busy(sim, tap)
    calls = [one_line_calls.write(db, limited, KEYS[0], 0.0), *(db.put(key, b"1") for key in KEYS[1:])]
    error, *others = await results_of(sim, calls)
    assert (type(error), error.outcome, others) == (pytikv.AssertionFailed, Outcome.NOT_APPLIED, [None] * 5)
    assert sizes(tap) == [5]


@in_simulation
async def test_a_group_that_falls_back_to_two_phases_is_rolled_back_and_each_call_retries(sim, tap):
    db, other = await busy(sim, tap), await sim.connect()
    tap.faults["KvPrewrite"] = 1.0
    # This read makes the store choose a timestamp that the first member's condition does not allow.
    calls = [one_line_calls.write(db, limited, KEYS[0], 0.5), *(db.put(key, b"1") for key in KEYS[1:])]
    await sim.rt.gather(*calls, sim.after(0.9, other.get(b"unrelated")))
    first, *retries = tap.requests("KvPrewrite")
    assert len(first.mutations) == len(KEYS)
    assert first.start_version not in {retry.start_version for retry in retries}
    assert "KvCommit" not in tap.names()
    assert await counters(db) == [1] * len(KEYS)
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("position", [0, 3])
@in_simulation
async def test_a_member_that_times_out_is_undetermined_and_the_others_commit(sim, tap, position):
    db = await busy(sim, tap)
    tap.faults["KvPrewrite"] = 1.0

    async def hurried(key):
        began = sim.rt.now()
        with pytest.raises(CommitUndetermined, match="timed out") as caught, pytikv.deadline(0.1):
            await db.put(key, b"1")
        assert (caught.value.outcome, round(sim.rt.now() - began, 2)) == (Outcome.UNDETERMINED, 0.1)

    await sim.rt.gather(*(hurried(key) if key == KEYS[position] else db.put(key, b"1") for key in KEYS))
    assert sizes(tap) == [len(KEYS)]
    assert await counters(db) == [1] * len(KEYS)


@pytest.mark.parametrize("after_s", [0.5 * TRIP_S, 1.5 * TRIP_S])
@pytest.mark.parametrize("position", range(3))
@in_simulation
async def test_a_cancelled_member_does_not_affect_the_others(sim, tap, position, after_s):
    db = await busy(sim, tap)

    async def cancelled(key):
        with pytest.raises(TimeoutError):
            await sim.rt.with_deadline(db.put(key, b"1"), sim.rt.now() + after_s)

    await sim.rt.gather(*(cancelled(key) if key == KEYS[position] else db.put(key, b"1") for key in KEYS))
    expected = [int(key != KEYS[position] or after_s > TRIP_S) for key in KEYS]
    assert await counters(db) == expected


@in_simulation
async def test_all_are_undetermined_if_no_response_comes_in_time(sim, tap):
    db = await busy(sim, tap, timeout=4.0)
    tap.faults["KvPrewrite"] = lambda _: None
    errors = await results_of(sim, [db.put(key, b"1") for key in KEYS])
    assert [type(error) for error in errors] == [CommitUndetermined] * len(KEYS)
    assert len(set(map(id, errors))) == len(KEYS)
    assert sizes(tap) == [len(KEYS)]


@in_simulation
async def test_a_watch_reports_a_group_as_one_transaction(sim, tap):
    db = await sim.connect()
    async with db.watch(b"key") as watch:
        await sim.rt.gather(*map(db.get, KEYS))
        await sim.rt.gather(*(db.put(key, b"1") for key in KEYS))
        changes = [await anext(watch) for _ in KEYS]
    assert sorted(change.key for change in changes) == KEYS
    assert len({(change.start_ts, change.commit_ts) for change in changes}) == 1
