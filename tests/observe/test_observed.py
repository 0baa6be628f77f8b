"""All kinds of clients report calls while a sink is installed, and are unchanged without a sink."""

import asyncio
import contextlib
import gc
import weakref
from collections.abc import Callable

import pytest

import pytikv
from pytikv.client.raw.observed import ObservedRaw
from pytikv.client.txn.observed import ObservedSnapshot, ObservedTransaction
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.observe import telemetry
from tests.support.recording_sink import RecordingSink

RAW = [
    (lambda c: c.put(b"k", b"v"), "raw_put"),
    (lambda c: c.get(b"k"), "raw_get"),
    (lambda c: c.exists(b"k"), "raw_scan"),
    (lambda c: c.delete(b"k"), "raw_delete"),
    (lambda c: c.batch_put({b"a": b"1", b"b": b"2"}), "raw_batch_put"),
    (lambda c: c.batch_get([b"a", b"b"]), "raw_batch_get"),
    (lambda c: c.batch_delete([b"a", b"b"]), "raw_batch_delete"),
    (lambda c: c.get_ttl(b"k"), "raw_get_ttl"),
    (lambda c: c.add(b"k", b"v"), "raw_compare_and_swap"),
    (lambda c: c.delete_range(b"a", b"b"), "raw_delete_range"),
    (lambda c: c.checksum(), "raw_checksum"),
]


@pytest.mark.parametrize(("operation", "method"), RAW)
def test_raw_operations_of_an_embedded_store(
    recorder: RecordingSink, operation: Callable[..., object], method: str
) -> None:
    with pytikv.RawClient.connect("embedded://:memory:") as client:
        operation(client)
    (record,) = recorder.ended
    assert recorder.begun == [record]
    assert (record.method, record.status, record.error) == (method, "ok", None)
    assert record.ended is not None
    assert record.ended >= record.began
    keys = 2 if "batch" in method else None
    assert (record.attributes or {}).get("keys") == keys


def test_every_page_of_a_scan_is_a_call(recorder: RecordingSink) -> None:
    with pytikv.RawClient.connect("embedded://:memory:") as client:
        client.batch_put({b"%d" % i: b"" for i in range(5)})
        recorder.clear()
        assert len(list(client.scan(batch_size=2))) == 5
    assert recorder.methods() == ["raw_scan"] * 3


def test_the_error_of_a_call(recorder: RecordingSink) -> None:
    with pytikv.RawClient.connect("embedded://:memory:") as client:
        with pytest.raises(pytikv.UnsupportedByServer):
            client.coprocessor("x", "^1.0", [(b"a", b"b")], b"")
        with pytest.raises(WrongType):
            client.get("text")  # type: ignore[arg-type]
    (record,) = recorder.ended
    assert (record.method, record.status) == ("raw_coprocessor", "UnsupportedByServer")
    assert recorder.errors == ["UnsupportedByServer"]
    assert record.error is None  # released


def test_a_failed_part_of_a_batch_fails_the_call(recorder: RecordingSink) -> None:
    with pytikv.RawClient.connect("embedded://:memory:") as client, pytest.raises(pytikv.BatchError):
        client.with_options(atomic=False, max_key_size=1 << 20).batch_put({b"k": b"v", b"x" * 70_000: b"v"})
    (record,) = recorder.ended
    assert record.status == "InvalidArgument"
    assert recorder.errors == ["KeyTooLarge"]


def test_open_clients_are_instrumented_and_restored() -> None:
    recorder = RecordingSink()
    with pytikv.RawClient.connect("embedded://:memory:") as client:
        view = client.with_options(timeout=1.0)
        plain, plain_view = client._core._backend, view._core._backend
        telemetry.install(recorder)
        try:
            made = view.with_options(timeout=2.0)
            for one in (client, view, made):
                assert isinstance(one._core._backend, ObservedRaw)
                one.get(b"k")
            assert recorder.methods() == ["raw_get"] * 3
            assert made.config.timeout == 2.0
        finally:
            telemetry.remove(recorder)
        assert client._core._backend is plain
        assert view._core._backend is plain_view
        assert not isinstance(made._core._backend, ObservedRaw)
        client.get(b"k")
        assert len(recorder.ended) == 3
        assert client._core._connection.telemetry is None


def test_a_second_sink_only_gets_records(recorder: RecordingSink) -> None:
    second = RecordingSink()
    with pytikv.RawClient.connect("embedded://:memory:") as client:
        before = client._core._backend
        telemetry.install(second)
        assert client._core._backend is before
        client.get(b"k")
        telemetry.remove(second)
        client.get(b"k")
    assert (len(recorder.ended), len(second.ended)) == (2, 1)


def test_closed_clients_stay_closed() -> None:
    recorder = RecordingSink()
    client = pytikv.RawClient.connect("embedded://:memory:")
    view = client.with_options(timeout=1.0)
    view.close()
    telemetry.install(recorder)
    try:
        client.get(b"k")
        with pytest.raises(pytikv.ClientClosed):
            view.get(b"k")
        client.close()
    finally:
        telemetry.remove(recorder)
    with pytest.raises(pytikv.ClientClosed):
        client.get(b"k")
    assert recorder.methods() == ["raw_get"]


def use_transactions(db: pytikv.TransactionClient) -> None:
    with db.begin() as txn:
        txn.put(b"a", b"1")
        assert txn.get(b"b") is None
        txn.batch_get([b"a", b"c"])
        list(txn.scan(batch_size=2))
    with contextlib.suppress(KeyError), db.begin(pessimistic=True) as txn:
        txn.put(b"a", b"2")
        txn.get_for_update(b"a")
        raise KeyError
    snapshot = db.snapshot()
    assert snapshot.get(b"a") == b"1"
    snapshot.batch_get([b"a"])
    list(snapshot.scan())
    db.current_timestamp()
    db.gc_state()


def test_transactions_of_an_embedded_store(recorder: RecordingSink) -> None:
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        use_transactions(db)
    assert [(r.method, (r.attributes or {}).get("mode"), (r.attributes or {}).get("keys")) for r in recorder.ended] == [
        ("txn_begin", "optimistic", None),
        ("txn_get", "optimistic", None),
        ("txn_batch_get", "optimistic", 2),
        ("txn_scan", "optimistic", None),
        ("txn_scan", "optimistic", None),
        ("txn_commit", "optimistic", 1),
        ("txn_begin", "pessimistic", None),
        ("txn_lock", "pessimistic", 1),
        ("txn_lock", "pessimistic", 1),
        ("txn_rollback", "pessimistic", None),
        ("snapshot_begin", None, None),
        ("snapshot_get", None, None),
        ("snapshot_batch_get", None, 1),
        ("snapshot_scan", None, None),
        ("snapshot_scan", None, None),
        ("client_current_timestamp", None, None),
        ("client_gc_state", None, None),
    ]
    commit = next(record for record in recorder.ended if record.method == "txn_commit")
    assert commit.attributes is not None
    assert commit.attributes["start_ts"] > 0


def test_run_reports_every_attempt(recorder: RecordingSink) -> None:
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        db.run(lambda txn: txn.put(b"a", b"1"), attempts=3)
        db.run(lambda txn: txn.put(b"a", b"2"))
    assert recorder.methods() == ["txn_begin", "txn_commit"] * 2


def test_asynchronous_clients(recorder: RecordingSink) -> None:
    async def use() -> None:
        async with await pytikv.AsyncRawClient.connect("embedded://:memory:") as client:
            await asyncio.gather(client.put(b"a", b"1"), client.get(b"b"))
        async with await pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            async with db.begin() as txn:
                assert type(txn) is ObservedTransaction
                await txn.put(b"k", b"v")
            snapshot = db.snapshot()
            assert type(snapshot) is ObservedSnapshot
            assert await snapshot.get(b"k") == b"v"
            assert await db.run(lambda txn: txn.get(b"k")) == b"v"
        assert telemetry.current_record() is None

    asyncio.run(use())
    assert sorted(recorder.methods()[:2]) == ["raw_get", "raw_put"]
    assert recorder.methods()[2:] == [
        "txn_begin",
        "txn_commit",
        "snapshot_begin",
        "snapshot_get",
        "txn_begin",
        "txn_get",
        "txn_commit",
    ]
    begin = next(record for record in recorder.ended if record.method == "snapshot_begin")
    assert begin.parent is not None
    assert begin.parent.method == "snapshot_get"


def test_a_cancelled_call_is_reported_as_cancelled(recorder: RecordingSink) -> None:
    async def hang(_: object) -> None:
        await asyncio.Event().wait()

    async def use() -> None:
        async with await pytikv.AsyncRawClient.connect("embedded://:memory:") as client:
            observed = client._backend
            assert isinstance(observed, ObservedRaw)
            observed.inner.get = hang  # type: ignore[method-assign, assignment]
            task = asyncio.ensure_future(client.get(b"k"))
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(use())
    assert [(record.method, record.status) for record in recorder.ended] == [("raw_get", "cancelled")]


def test_transactions_are_not_wrapped_without_a_sink() -> None:
    async def use() -> None:
        async with await pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            assert type(db.begin()) is AsyncTransaction

    asyncio.run(use())


def test_the_context_of_the_caller_is_in_the_record(recorder: RecordingSink) -> None:
    with pytikv.RawClient.connect("embedded://:memory:") as client:
        with pytikv.context(tenant_id="acme"):
            client.get(b"k")
        client.get(b"k")
    first, second = recorder.ended
    assert first.context is not None
    assert first.context.tenant_id == "acme"
    assert second.context is None


class FailingSink(RecordingSink):
    """Raises in every method."""

    def on_begin(self, record: telemetry.CallRecord) -> None:
        raise RuntimeError("broken")

    on_end = on_begin


def test_a_failing_sink_does_not_affect_calls(recorder: RecordingSink, caplog: pytest.LogCaptureFixture) -> None:
    broken = FailingSink()
    telemetry.install(broken)
    try:
        with pytikv.RawClient.connect("embedded://:memory:") as client:
            client.put(b"k", b"v")
            assert client.get(b"k") == b"v"
    finally:
        telemetry.remove(broken)
    assert recorder.methods() == ["raw_put", "raw_get"]
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    assert "FailingSink failed" in caplog.text


@pytest.mark.long
@pytest.mark.filterwarnings("error")
def test_calls_that_never_start_leave_no_record(recorder: RecordingSink) -> None:
    db = pytikv.TransactionClient.connect("embedded://:memory:")
    txn, snapshot = db.begin(), db.snapshot()
    txn.put(b"k", b"v")
    recorder.clear()
    db.close()
    for call in (txn.commit, lambda: snapshot.get(b"k"), lambda: list(txn.scan()), lambda: txn.get(b"k")):
        with pytest.raises(pytikv.ClientClosed):
            call()
    txn.rollback()
    gc.collect()
    assert recorder.methods() == []


def test_a_failed_transaction_is_released_at_once(recorder: RecordingSink) -> None:
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        first, second = db.begin(), db.begin()
        for one in (first, second):
            one.put(b"k", b"v")
        first.commit()
        gc.disable()
        try:
            with pytest.raises(pytikv.WriteConflict):
                second.commit()
            core = weakref.ref(second._core)
            del one, second
            assert core() is None
        finally:
            gc.enable()


def test_calls_within_run_say_that_conflicts_are_retried(recorder: RecordingSink) -> None:
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        db.run(lambda txn: txn.get(b"key"))
        with db.begin() as txn:
            txn.get(b"key")
    reads = [record for record in recorder.ended if record.method == "txn_get"]
    assert [record.attributes.get("retries_conflicts") for record in reads] == [True, None]
