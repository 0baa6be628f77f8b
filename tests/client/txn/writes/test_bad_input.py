"""Mistakes in the use of transactions, with an embedded store and with a server.

The error says what is wrong and what to do, the outcome is NOT_APPLIED, and no locks are left.
"""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from typing import Any

import pytest

import pytikv
from pytikv import InvalidArgument, Outcome, TransactionTooLarge
from tests.support.cases import in_turn, only
from tests.support.places import EMBEDDED
from tests.support.txn_world import Node, simulated

pytestmark = pytest.mark.protobuf_runtime

MIB = 1 << 20
TWO_PC = {"async_commit": False, "one_pc": False}
KINDS: dict[str, dict[str, Any]] = {
    "1PC": {},
    "async commit": {"one_pc": False},
    "2PC": TWO_PC,
    "pessimistic": {"pessimistic": True},
    "pipelined": {"pipelined": True, "isolation": "SI"},
}
MEMORY = pytest.param("memory", marks=EMBEDDED)
TARGETS = [MEMORY, "server v1", "server v2"]
without_requests = only("target", MEMORY)
each_kind = pytest.mark.parametrize(("target", "kind"), in_turn(TARGETS, KINDS), indirect=["target"])


@pytest.fixture(params=TARGETS)
def target(request: pytest.FixtureRequest, new_place: Any) -> tuple[str, dict[str, Any]]:
    place = new_place("embedded" if request.param == "memory" else f"served v{request.param[-1]}")
    return place.url, place.options


@pytest.fixture
def db(target: tuple[str, dict[str, Any]]) -> Iterator[pytikv.TransactionClient]:
    url, options = target
    with pytikv.TransactionClient.connect(url, **options) as client:
        yield client


def write(txn: pytikv.Transaction, key: bytes, value: bytes) -> None:
    # Pessimistic and pipelined transactions raise here, the others in commit().
    txn.put(key, value)
    txn.commit()


# --- sizes ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("target", "kind"), [*in_turn([MEMORY], ["1PC", "2PC"]), *in_turn(TARGETS[1:], KINDS)], indirect=["target"]
)
def test_an_entry_over_the_store_s_limit(db: pytikv.TransactionClient, kind: str) -> None:
    txn = db.begin(max_entry_bytes=32 * MIB, **KINDS[kind])
    txn.put(b"small", b"1")
    with pytest.raises(TransactionTooLarge, match=r"key b'big' and its value have 94371\d\d bytes.*limit") as caught:
        write(txn, b"big", b"x" * (9 * MIB))
    assert (caught.value.key, caught.value.outcome, txn.outcome) == (b"big", Outcome.NOT_APPLIED, Outcome.NOT_APPLIED)
    txn.rollback()
    # No lock blocks another transaction for long.
    with pytikv.deadline(5), db.begin(**TWO_PC) as other:
        other.put(b"big", b"1")
        other.put(b"small", b"2")
    assert dict(db.snapshot().scan()) == {b"big": b"1", b"small": b"2"}


@without_requests
@pytest.mark.parametrize("kind", KINDS)
def test_an_entry_over_the_limit_of_the_client(db: pytikv.TransactionClient, kind: str) -> None:
    txn = db.begin(**KINDS[kind])
    with pytest.raises(TransactionTooLarge, match=r"key b'big' .* max_entry_bytes=6291456"):
        txn.put(b"big", b"x" * (9 * MIB))
    # The transaction is still usable.
    txn.put(b"big", b"fits")
    txn.commit()
    assert txn.outcome is Outcome.APPLIED
    assert db.snapshot().get(b"big") == b"fits"


@without_requests
def test_no_option_allows_entries_larger_than_a_message(db: pytikv.TransactionClient) -> None:
    with pytest.raises(InvalidArgument, match="max_entry_bytes"):
        db.begin(max_entry_bytes=64 * MIB)


@each_kind
def test_a_key_that_is_too_long(db: pytikv.TransactionClient, kind: str) -> None:
    txn = db.begin(**KINDS[kind])
    with pytest.raises(InvalidArgument, match=r"key b'KKK.*\(8000 bytes\) is too long.*max-key-size") as caught:
        write(txn, b"K" * 8000, b"1")
    assert (caught.value.outcome, txn.outcome) == (Outcome.NOT_APPLIED, Outcome.NOT_APPLIED)
    txn.rollback()
    assert list(db.snapshot().scan()) == []


@only("target", MEMORY, "server v2")
def test_redacted_keys_stay_hidden_in_refusals(db: pytikv.TransactionClient) -> None:
    pytikv.redact_keys(True)
    try:
        for key, size in ((b"secret", 9 * MIB), (b"secret" * 1500, 1)):
            txn = db.begin(max_entry_bytes=32 * MIB)
            txn.put(key, b"x" * size)
            with pytest.raises(pytikv.TikvError) as caught:
                txn.commit()
            assert "secret" not in str(caught.value)
            assert "key ?" in str(caught.value)
            assert "limit" in str(caught.value)
    finally:
        pytikv.redact_keys(False)


# --- timestamps of the future -----------------------------------------------------------------------------------------


@each_kind
def test_a_start_ts_of_the_future(db: pytikv.TransactionClient, kind: str) -> None:
    later = db.current_timestamp() + (3_600_000 << 18)
    with pytest.raises(InvalidArgument, match="future"):
        db.begin(start_ts=later, **KINDS[kind])
    with db.begin() as txn:
        txn.put(b"k", b"1")
    assert db.snapshot().get(b"k") == b"1"


@pytest.mark.parametrize(("target", "per_second"), in_turn(TARGETS, [1, 10**3, 10**6, 10**9]), indirect=["target"])
def test_a_unix_time_is_no_timestamp(db: pytikv.TransactionClient, per_second: int) -> None:
    unix_time = db.current_timestamp().physical_ms * per_second // 1000
    with pytest.raises(InvalidArgument, match="looks like a Unix time"):
        db.snapshot(unix_time).get(b"k")
    with pytest.raises(InvalidArgument, match="looks like a Unix time"):
        db.begin(start_ts=unix_time)


# --- one start_ts for several transactions ----------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["1PC", "async commit", "2PC"])
@pytest.mark.parametrize(
    ("target", "first_value"), in_turn([MEMORY, "server v2"], [b"first", None]), indirect=["target"]
)
def test_transactions_with_one_start_ts_conflict_like_any_others(db, kind, first_value) -> None:
    db.run(lambda txn: txn.put(b"page", b"draft"))
    shown_at = db.current_timestamp()
    first, second, elsewhere = (db.begin(start_ts=shown_at, isolation="SI", **KINDS[kind]) for _ in range(3))
    if first_value is None:
        first.delete(b"page")
    else:
        first.put(b"page", first_value)
    first.commit()
    second.batch_put({b"page": b"second", b"history": b"second"})
    with pytest.raises(pytikv.WriteConflict):
        second.commit()
    assert (elsewhere.start_ts, elsewhere.get(b"page")) == (shown_at, b"draft")
    write(elsewhere, b"other", b"1")
    assert db.snapshot().get(b"page") == first_value
    assert db.snapshot().batch_get([b"history", b"other"]) == {b"other": b"1"}


@only("target", MEMORY, "server v2")
def test_pessimistic_transactions_with_one_start_ts_exclude_each_other(db) -> None:
    start_ts = db.current_timestamp()
    with (
        db.begin(start_ts=start_ts, pessimistic=True) as first,
        db.begin(start_ts=start_ts, pessimistic=True) as second,
    ):
        first.lock_keys([b"k"])
        with pytest.raises(pytikv.KeyLocked):
            second.lock_keys([b"k"], wait=0)


# --- a snapshot is read only ------------------------------------------------------------------------------------------


@without_requests
@pytest.mark.parametrize("name", ["put", "insert", "delete", "lock_keys", "get_for_update", "commit", "savepoint"])
def test_writing_in_a_snapshot(db: pytikv.TransactionClient, name: str) -> None:
    snapshot: Any = db.snapshot()
    with pytest.raises(InvalidArgument, match=f"snapshot is read-only.*{name}.*begin") as caught:
        getattr(snapshot, name)(b"k", b"v")
    assert caught.value.code == "InvalidArgument"
    assert not hasattr(snapshot, name)
    with pytest.raises(AttributeError, match="nonsense"):
        _ = snapshot.nonsense
    assert isinstance(db._core.snapshot(), pytikv.AsyncSnapshot)
    with pytest.raises(InvalidArgument, match="read-only"):
        getattr(db._core.snapshot(), name)


# --- waiting ----------------------------------------------------------------------------------------------------------


@pytest.mark.real_server
@only("target", "server v1", "server v2")
def test_none_waits_as_long_as_a_call_may_take_on_tikv(db: pytikv.TransactionClient) -> None:
    holder = db.begin(pessimistic=True)
    holder.lock_keys([b"k"])
    # The simulation below checks the exact durations.
    waiting = db.with_options(timeout=0.3).begin(pessimistic=True)
    with pytest.raises(pytikv.LockTimeout):
        waiting.lock_keys([b"k"])
    began = time.monotonic()
    with pytest.raises(pytikv.LockTimeout):
        # An explicit wait may exceed the timeout.
        waiting.lock_keys([b"k"], wait=0.6)
    assert time.monotonic() - began > 0.55
    waiting.rollback()
    holder.rollback()


@simulated
async def test_none_waits_as_long_as_a_call_may_take(node: Node) -> None:
    timeout = node.config.timeout
    holder, waiting = await node.begin(pessimistic=True), await node.begin(pessimistic=True)
    async with holder, waiting:
        await holder.lock_keys([b"k"])
        # An explicit wait may exceed the timeout.
        for wait in (None, timeout + 2):
            began = node.rt.now()
            with pytest.raises(pytikv.LockTimeout):
                await waiting.lock_keys([b"k"], wait=wait)
            assert node.rt.now() - began == pytest.approx(wait or timeout, abs=0.05 if wait else 0.5)


@only("target", MEMORY, "server v2")
@pytest.mark.parametrize("kind", ["pessimistic", "pipelined"])
def test_locks_are_released_after_the_deadline(db: pytikv.TransactionClient, kind: str) -> None:
    options = {"flush_keys": 1, "flush_bytes": 1} if kind == "pipelined" else {}
    for end in ("rollback", "exception"):
        txn = db.begin(**KINDS[kind], **options)
        txn.put(b"k", b"v")
        if end == "rollback":
            with pytikv.deadline(0):
                txn.rollback()
        else:
            with contextlib.suppress(pytikv.DeadlineExceeded), pytikv.deadline(0), txn:
                txn.get(b"other")
        assert (txn.outcome, txn.is_open) == (Outcome.NOT_APPLIED, False)
        with db.begin(pessimistic=True) as other:
            # The wait is shorter than the locks' TTL of 20 s.
            other.lock_keys([b"k"], wait=5)


# --- what functions and keys are --------------------------------------------------------------------------------------


@without_requests
def test_run_needs_a_plain_function(db: pytikv.TransactionClient) -> None:
    async def work(txn: pytikv.AsyncTransaction) -> None:
        await txn.put(b"k", b"v")

    with pytest.raises(pytikv.WrongType, match="AsyncTransactionClient"):
        db.run(work)
    with pytest.raises(pytikv.WrongType, match="function"):
        db.run(None)  # type: ignore[arg-type]
    assert list(db.snapshot().scan()) == []


@without_requests
def test_one_key_instead_of_several(db: pytikv.TransactionClient) -> None:
    with db.begin() as txn:
        for wrong in (b"k", "k", bytearray(b"k"), memoryview(b"k")):
            for ask in (txn.batch_get, txn.lock_keys, txn.batch_get_for_update):
                with pytest.raises(pytikv.WrongType, match=f"iterable of bytes, not {type(wrong).__name__}"):
                    ask(wrong)  # type: ignore[arg-type]


def test_a_range_without_a_start_is_not_destroyed_in_v1(db: pytikv.TransactionClient) -> None:
    if db.config.api_version == 1:
        with pytest.raises(InvalidArgument, match=r"start.*API v1"):
            db.unsafe_destroy_range(None, b"z")
    else:
        db.unsafe_destroy_range(None, b"z")


# --- where transactions are not to be had -----------------------------------------------------------------------------


def test_stores_that_allow_only_raw_data(serving: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    with serving("1ttl") as server:
        with pytest.raises(pytikv.ConfigError, match=r"v1ttl.*raw data only.*API v2"):
            pytikv.TransactionClient.connect(server.url)
        with pytikv.RawClient.connect(server.url) as kv:
            kv.put(b"k", b"v", ttl=60)

        # The client behaves as if the stores did not name their version.
        async def unknown(*_: object, **__: object) -> None:
            pass

        monkeypatch.setattr("pytikv.client.regions.store_config.StoreConfigs.ask_stores", unknown)
        with pytikv.TransactionClient.connect(server.url) as db:
            for work in (lambda: db.snapshot().get(b"k"), lambda: db.run(lambda txn: txn.put(b"k", b"v"))):
                with pytest.raises(pytikv.ConfigError, match="raw data only: use another cluster for transactions"):
                    work()


@pytest.mark.parametrize(("mode", "wrong"), [("1", 2), ("2", 1)])
def test_stores_of_another_version(serving: Any, monkeypatch: pytest.MonkeyPatch, mode: str, wrong: int) -> None:
    async def unknown(*_: object, **__: object) -> None:
        pass

    with serving(mode) as server:
        with pytest.raises(pytikv.ConfigError, match=rf"\?api_version={mode}"):
            pytikv.TransactionClient.connect(server.url, api_version=wrong)
        monkeypatch.setattr("pytikv.client.regions.store_config.StoreConfigs.ask_stores", unknown)
        with pytikv.TransactionClient.connect(server.url, api_version=wrong) as db:
            for work in (
                lambda: db.snapshot().get(b"k"),
                lambda: db.snapshot().batch_get([b"a", b"z"]),
                lambda: list(db.snapshot().scan()),
                lambda: db.run(lambda txn: txn.put(b"k", b"v")),
                lambda: db.run(lambda txn: txn.get_for_update(b"k")),
            ):
                with pytest.raises(pytikv.ConfigError, match=rf"the store has API v{mode}: add \?api_version={mode}"):
                    work()


def test_a_keyspace_that_does_not_exist(serving: Any) -> None:
    with serving("2") as server, pytest.raises(pytikv.ConfigError, match=r"'nobodys'.*pytikv keyspace create"):
        pytikv.TransactionClient.connect(server.url, api_version=2, keyspace="nobodys")


# --- after the end of the client --------------------------------------------------------------------------------------


@each_kind
def test_a_block_that_outlives_its_client(target: tuple[str, dict[str, Any]], kind: str) -> None:
    url, options = target
    keeper = pytikv.TransactionClient.connect(url, **options)
    db = pytikv.TransactionClient.connect(url, **options)
    txn = db.begin(**KINDS[kind])

    def block() -> None:
        with txn:
            txn.put(b"k", b"v")
            db.close()
            raise KeyboardInterrupt

    # The error of the closed client must not replace KeyboardInterrupt.
    with pytest.raises(KeyboardInterrupt):
        block()
    txn.rollback()
    assert (txn.outcome, txn.is_open) == (Outcome.NOT_APPLIED, False)
    keeper.close()


@pytest.mark.parametrize(
    ("target", "kind"), [*in_turn(TARGETS[::-1], KINDS), *in_turn([MEMORY], ["pessimistic"])], indirect=["target"]
)
def test_a_block_that_outlives_its_client_on_a_loop(target: tuple[str, dict[str, Any]], kind: str) -> None:
    url, options = target

    async def program() -> None:
        db = await pytikv.AsyncTransactionClient.connect(url, **options)
        txn = db.begin(**KINDS[kind])
        with contextlib.suppress(ZeroDivisionError):
            async with txn:
                await txn.put(b"k", b"v")
                await db.close()
                raise ZeroDivisionError
        await txn.rollback()
        assert (txn.outcome, txn.is_open) == (Outcome.NOT_APPLIED, False)

    asyncio.run(program())


@only("target", MEMORY, "server v2")
def test_a_commit_after_close_is_refused(target: tuple[str, dict[str, Any]]) -> None:
    url, options = target
    db = pytikv.TransactionClient.connect(url, **options)
    txn = db.begin()

    def block() -> None:
        with txn:
            txn.put(b"k", b"v")
            db.close()

    with pytest.raises(pytikv.ClientClosed):
        block()
    assert txn.outcome is Outcome.NOT_APPLIED
    txn.rollback()
