"""Contexts on real sockets with both runtimes: metadata, tokens, deadlines, cancellation, other event loops."""

import asyncio
import gc
import threading
import time
import warnings
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest

import pytikv
from pytikv import Outcome
from tests.support.waiting import until, until_async

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"


@pytest.fixture
def served(watch, serving) -> Iterator[Any]:
    with serving("1") as server:
        yield server


def on_both(kind: str, url: str, body: Callable[..., Coroutine[Any, Any, Any]], **options: Any) -> Any:
    """Run `body(client, call)`, where `await call(client.get(...))` works for both kinds of clients."""
    if kind == "asyncio":

        async def main() -> Any:
            async with await pytikv.AsyncRawClient.connect(url, **options) as client:
                return await body(client, lambda result: result)

        return asyncio.run(main())

    async def done(result: Any) -> Any:
        return result

    with pytikv.RawClient.connect(url, **options) as client:
        try:
            body(client, done).send(None)
        except StopIteration as stop:
            return stop.value
    raise AssertionError("a blocking client waited")


both = pytest.mark.parametrize("kind", ["blocking", "asyncio"])


def in_flight(client: Any) -> int:
    core = getattr(client, "_core", client)
    pool = core._backend._cluster.connections
    states = pool._addresses.values()
    shared = sum(channel.in_flight for state in states for channel in state.channels)
    return shared + sum(lease.channel.in_flight for state in states for lease in state.idle)


@both
def test_context_and_time_reach_the_server(kind, served, watch) -> None:
    async def body(client: Any, call: Any) -> None:
        with pytikv.context(trace_id=TRACE, tenant_id="acme", user_token="of-alice"), pytikv.deadline(100):
            await call(client.put(b"a", b"1"))
            assert await call(client.get(b"a")) == b"1"
        with pytikv.context(trace_id=TRACE, request_source="shop"), pytikv.deadline(100):
            assert await call(client.get(b"a")) == b"1"
        assert await call(client.get(b"a")) == b"1"

    on_both(kind, served.url, body, timeout=1000, rpc_timeout=1000)
    # Connecting also sends a RawGet, to find the API version.
    alone, batched, plain = watch.of("RawGet")[-3:]
    assert alone.headers["authorization"] == "Bearer of-alice"
    assert alone.headers["traceparent"] == f"00-{TRACE}-{TRACE[16:]}-01"
    assert alone.headers["tenant-id"] == "acme"
    assert 0 < alone.left_s <= 100
    assert 0 < alone.context.max_execution_duration_ms <= 100_000
    assert (batched.left_s, batched.context.request_source) == (None, "shop")
    assert batched.context.trace_id == bytes.fromhex(TRACE)
    assert 0 < batched.context.max_execution_duration_ms <= 100_000
    assert plain.context.trace_id == b""


@both
def test_the_deadline_ends_what_was_sent(kind, served, watch) -> None:
    async def body(client: Any, call: Any) -> None:
        await call(client.put(b"a", b"1"))
        watch.hold.add("RawCompareAndSwap")
        # On a busy machine, a short deadline may end before the request is sent.
        for seconds in (0.2, 2, 20):
            with pytikv.deadline(seconds), pytest.raises(pytikv.DeadlineExceeded) as caught:
                await call(client.compare_and_swap(b"a", b"1", b"2"))
            if caught.value.outcome is not Outcome.NOT_APPLIED:
                break
        assert caught.value.outcome is Outcome.UNDETERMINED
        assert await call(client.get(b"a")) == b"1"
        assert in_flight(client) == 0

    # A blocking client raises in `client.get()`, not in the `await` around it. The `with` block of `body` contains
    # both.
    on_both(kind, served.url, body)
    until(lambda: all(seen.ended == "cancelled" for seen in watch.seen if seen.method == "RawCompareAndSwap"))
    assert len(watch.of("RawCompareAndSwap")) == 1


def test_cancelling_a_task_ends_its_requests(served, watch) -> None:
    async def main() -> None:
        async with await pytikv.AsyncRawClient.connect(served.url) as client:
            await client.put(b"a", b"1")
            watch.hold.add("RawCompareAndSwap")
            task = asyncio.create_task(client.compare_and_swap(b"a", b"1", b"2"))
            await asyncio.to_thread(until, lambda: bool([s for s in watch.seen if s.method in watch.hold]))
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert in_flight(client) == 0
            wait = lambda: all(seen.ended == "cancelled" for seen in watch.seen if seen.method in watch.hold)  # noqa: E731
            await asyncio.to_thread(until, wait)
            assert len(asyncio.all_tasks()) == 1
            assert await client.get(b"a") == b"1"

    asyncio.run(main())


def test_a_timeout_of_asyncio_ends_a_fan_out(served, watch) -> None:
    async def main() -> None:
        async with await pytikv.AsyncRawClient.connect(served.url) as client:
            keys = [b"%03d" % number for number in range(10)]
            await client.batch_put(dict.fromkeys(keys, b"v"))
            for key in keys[1:]:
                served.split(key)
            await client.batch_get(keys)
            watch.hold.add("RawBatchGet")
            earlier, limit = len(watch.seen), asyncio.timeout(None)

            def sent() -> list:
                return [seen for seen in watch.seen[earlier:] if seen.method == "RawBatchGet"]

            async def expire_when_all_are_held() -> None:
                await until_async(lambda: len(sent()) >= 10)
                limit.reschedule(0)

            expiry = asyncio.create_task(expire_when_all_are_held())
            with pytikv.context(user_token="of-alice"), pytest.raises(TimeoutError):
                async with limit:
                    await client.batch_get(keys)
            await expiry
            assert in_flight(client) == 0
            assert len(asyncio.all_tasks()) == 1
            held = sent()
            assert len(held) == 10
            await asyncio.to_thread(until, lambda: all(seen.ended == "cancelled" for seen in held))

    asyncio.run(main())


# --- tokens -----------------------------------------------------------------------------------------------------------


@both
def test_a_plain_provider_serves_both(kind, served, watch) -> None:
    threads: list[int] = []

    def provider() -> tuple[str, float]:
        threads.append(threading.get_ident())
        return f"token-{len(threads)}", time.time() + 3600

    async def body(client: Any, call: Any) -> None:
        await call(client.put(b"a", b"1"))
        assert await call(client.get(b"a")) == b"1"

    on_both(kind, served.url, body, token_provider=provider)
    assert len(threads) == 1
    assert (threads[0] == threading.get_ident()) is (kind == "blocking")
    assert {seen.headers.get("authorization") for seen in watch.seen} == {"Bearer token-1"}


def test_a_coroutine_function_serves_asyncio_only(served) -> None:
    async def provider() -> str:
        return "secret"

    async def main() -> None:
        async with await pytikv.AsyncRawClient.connect(served.url, token_provider=provider) as client:
            await client.get(b"a")

    asyncio.run(main())
    with pytest.raises(pytikv.ConfigError, match="only asyncio clients"):
        pytikv.RawClient.connect(served.url, token_provider=provider)


def test_a_new_token_opens_new_streams(served, watch) -> None:
    """Blocking clients too, which use a separate connection for timestamps."""
    token = "token-1"

    with pytikv.TransactionClient.connect(served.url, token_provider=lambda: token) as db:
        db.current_timestamp()
        db.snapshot(cache=False).get(b"a")
        token = "token-2"
        source = db._core._backend._cluster.connections.tokens
        # Pretend that it is time to ask for a new token.
        source._ask_at = 0.0
        for _ in range(3):
            db.current_timestamp()
            db.snapshot(cache=False).get(b"a")
    for method in ("Tso", "BatchCommands"):
        assert [seen.headers["authorization"] for seen in watch.of(method)] == ["Bearer token-1", "Bearer token-2"]


# --- event loops ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("was_used", [False, True])
@pytest.mark.parametrize("is_closed", [False, True])
def test_a_client_in_another_loop_raises(served, was_used, is_closed) -> None:
    async def first() -> Any:
        client = await pytikv.AsyncRawClient.connect(served.url)
        db = await pytikv.AsyncTransactionClient.connect(served.url)
        if was_used:
            await client.put(b"a", b"1")
            await db.current_timestamp()
        return client, db

    async def second(client: Any, db: Any) -> None:
        calls: list[Callable[[], Any]] = [
            lambda: client.get(b"a"),
            lambda: client.put(b"a", b"1"),
            lambda: client.batch_get([b"a", b"b"]),
            lambda: client.compare_and_swap(b"a", None, b"1"),
            db.current_timestamp,
            lambda: db.snapshot().get(b"a"),
            client.close,
            db.close,
        ]
        for call in calls:
            with pytest.raises(pytikv.InvalidArgument, match=r"belongs to the event loop.*connect inside each loop"):
                await call()

    loop, other = asyncio.new_event_loop(), asyncio.new_event_loop()
    client, db = loop.run_until_complete(first())
    if is_closed:
        loop.close()
    other.run_until_complete(second(client, db))
    if not is_closed:
        loop.run_until_complete(client.close())
        loop.run_until_complete(db.close())
        loop.close()
    other.close()
    with warnings.catch_warnings():
        # The closed loop left sockets open.
        warnings.simplefilter("ignore", ResourceWarning)
        del client, db
        gc.collect()


def test_a_write_from_another_loop_is_never_sent(served) -> None:
    """The call fails as NOT_APPLIED, so its request must not leave with the requests of the client's own loop."""

    async def write_elsewhere(client: Any) -> None:
        for number in range(200):
            with pytest.raises(pytikv.InvalidArgument) as refused:
                await client.put(b"wrong_%d" % number, b"1")
            assert refused.value.outcome is pytikv.Outcome.NOT_APPLIED

    async def main() -> None:
        async with pytikv.AsyncRawClient.connect(served.url) as client:
            elsewhere = asyncio.create_task(asyncio.to_thread(asyncio.run, write_elsewhere(client)))
            while not elsewhere.done():
                await asyncio.gather(*(client.put(b"right", b"1") for _ in range(8)))
            await elsewhere
            assert [key async for key, _ in client.scan_prefix(b"wrong_")] == []

    asyncio.run(main())
    asyncio.run(main(), debug=True)
