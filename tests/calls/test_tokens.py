"""When a client calls its token provider, and which streams carry the token. In virtual time."""

import contextlib
import logging
from typing import Any

import pytest

import pytikv
from pytikv.wire.request_headers import RequestHeaders
from pytikv.wire.ways import join_way
from tests.simulation.fleet import URL
from tests.support.serving import Serving


class Provider:
    """Returns token-1, token-2 and so on, valid for `life_s`, after `slow_s`. Raises `trouble` if it is set."""

    def __init__(self, world: Any, life_s: float | None = 100.0) -> None:
        self.rt = world.process("client")
        self.life_s = life_s
        self.asked: list[float] = []
        self.at_work = 0
        self.slow_s = 0.0
        self.trouble: Exception | None = None

    async def __call__(self) -> Any:
        self.asked.append(self.rt.now())
        self.at_work += 1
        assert self.at_work == 1
        number = len(self.asked)
        try:
            await self.rt.sleep(self.slow_s)
        finally:
            self.at_work -= 1
        if self.trouble is not None:
            raise self.trouble
        token = f"token-{number}"
        return token if self.life_s is None else (token, self.rt.time() + self.life_s)


def tokens(fleet: Any, method: str) -> list[str | None]:
    return [seen.headers.get("authorization") for seen in fleet.of(method)]


def test_every_stream_carries_the_token(run, fleet, world) -> None:
    provider = Provider(world)

    async def body(client: Any) -> None:
        async with client.begin() as txn:
            await txn.get(b"z")
            await txn.put(b"a", b"1")
        with pytikv.context(user_token="of-alice"):
            await client.snapshot(await client.current_timestamp()).get(b"a")

    run(body, pytikv.AsyncTransactionClient, token_provider=provider)
    assert len(provider.asked) == 1
    assert {seen.headers["authorization"] for seen in fleet.seen if seen.method != "KvGet"} == {"Bearer token-1"}
    assert {seen.method for seen in fleet.seen} >= {"Tso", "BatchCommands", "GetRegion"}
    assert tokens(fleet, "KvGet") == ["Bearer of-alice"]


@pytest.mark.long
def test_a_token_is_renewed_before_it_expires(run, fleet, world) -> None:
    provider = Provider(world)

    async def body(client: Any) -> None:
        rt = client._connection.rt
        begun = rt.now()
        get = client.snapshot
        while rt.now() < begun + 200.0:
            await client.current_timestamp()
            await get().get(b"a")
            await rt.sleep(1.0)

    run(body, pytikv.AsyncTransactionClient, token_provider=provider)
    first, *others = provider.asked
    assert [asked - first for asked in others] == [pytest.approx(75.0, abs=1.5), pytest.approx(150.0, abs=1.5)]
    for method in ("Tso", "BatchCommands"):
        assert tokens(fleet, method)[-2:] == ["Bearer token-2", "Bearer token-3"]


def test_calls_go_on_while_a_new_token_is_fetched(run, fleet, world) -> None:
    provider = Provider(world)

    async def body(client: Any) -> None:
        rt = client._connection.rt
        await client.get(b"a")
        provider.slow_s = 10.0
        await rt.sleep(80.0)
        for _ in range(20):
            began = rt.now()
            await client.get(b"a")
            assert rt.now() - began < 0.1
            await rt.sleep(1.0)

    run(body, token_provider=provider, idle_timeout=300.0)
    assert len(provider.asked) == 2
    assert tokens(fleet, "BatchCommands") == ["Bearer token-1", "Bearer token-2"]


def test_earlier_requests_get_responses_on_the_old_stream(run, fleet, world) -> None:
    provider = Provider(world)

    async def body(client: Any) -> None:
        rt = client._connection.rt
        await client.put(b"a", b"1")
        await rt.sleep(80.0)
        fleet.trouble(1).delay_seconds = 0.5
        slow = [rt.spawn(client.get(b"a"), name="slow") for _ in range(3)]
        await rt.sleep(0.1)
        fast = rt.spawn(client.get(b"a"), name="fast")
        await rt.sleep(1.0)
        assert [task.result() for task in (*slow, fast)] == [b"1"] * 4
        fleet.trouble(1).heal()
        await rt.sleep(80.0)
        await client.get(b"a")
        await rt.sleep(0.1)
        await client.get(b"a")
        [channel] = client._backend._cluster.connections._addresses["store-1:20160"].channels
        assert channel._retired == []

    run(body, token_provider=provider, idle_timeout=300.0)
    streams = fleet.of("BatchCommands")
    assert [seen.headers["authorization"][-1] for seen in streams] == ["1", "2", "3"]
    assert [seen.ended for seen in streams[:2]] == ["cancelled", "cancelled"]


def test_a_token_without_an_expiry_is_renewed_regularly(run, fleet, world) -> None:
    provider = Provider(world, life_s=None)

    async def body(client: Any) -> None:
        for _ in range(30):
            await client.get(b"a")
            await client._connection.rt.sleep(5.0)

    run(body, token_provider=provider)
    assert len(provider.asked) == 3


def test_one_call_of_the_provider_serves_all_callers(run, fleet, world) -> None:
    provider = Provider(world)

    async def body(client: Any) -> None:
        rt = client._connection.rt
        await client.get(b"a")
        await rt.sleep(120.0)
        provider.slow_s = 1.0
        await rt.gather(*(client.get(b"a") for _ in range(20)))

    run(body, token_provider=provider)
    assert len(provider.asked) == 2


def test_a_failing_provider_matters_only_after_the_token_expires(run, fleet, world, caplog) -> None:
    provider = Provider(world)

    async def body(client: Any) -> None:
        rt = client._connection.rt
        await client.get(b"a")
        provider.trouble = OSError("secret details")
        await rt.sleep(80.0)
        for _ in range(10):
            await client.get(b"a")
            await rt.sleep(1.0)
        await rt.sleep(20.0)
        with pytest.raises(pytikv.ConfigError, match=r"token_provider returned no token \(OSError\)") as caught:
            await client.get(b"a")
        assert caught.value.__cause__ is provider.trouble
        asked = len(provider.asked)
        for _ in range(10):
            with pytest.raises(pytikv.ConfigError):
                await client.get(b"a")
        assert len(provider.asked) == asked
        provider.trouble = None
        await rt.sleep(1.1)
        await client.get(b"a")

    caplog.set_level(logging.WARNING, logger="pytikv")
    run(body, token_provider=provider)
    assert "the present token is valid for" in caplog.text
    assert "secret" not in caplog.text
    assert "token-" not in caplog.text


def test_a_hanging_provider_delays_callers_until_their_deadline(run, fleet, world) -> None:
    provider = Provider(world)

    async def body(client: Any) -> None:
        rt = client._connection.rt
        await client.get(b"a")
        await rt.sleep(120.0)
        provider.slow_s = 3.0
        for _ in range(3):
            began = rt.now()
            with pytikv.deadline(0.5), pytest.raises(pytikv.DeadlineExceeded, match="token_provider"):
                await client.get(b"a")
            assert rt.now() - began == pytest.approx(0.5)
        await client.get(b"a")
        provider.slow_s = 1000.0
        await rt.sleep(120.0)
        with pytest.raises(pytikv.DeadlineExceeded):
            await client.get(b"a")
        # The provider is given up after 30 s.
        await rt.sleep(20.5)
        with pytest.raises(pytikv.ConfigError, match="TimeoutError"):
            await client.get(b"a")

    run(body, token_provider=provider)
    assert len(provider.asked) == 3


def test_a_wall_clock_that_jumps_changes_nothing(run, fleet, world) -> None:
    provider = Provider(world)
    told = provider.rt.time

    async def body(client: Any) -> None:
        rt = client._connection.rt
        await client.get(b"a")
        rt.time = lambda: told() + 1e6
        await client.get(b"a")
        await rt.sleep(80.0)
        rt.time = told
        await client.get(b"a")
        await rt.sleep(0.1)

    run(body, token_provider=provider)
    assert len(provider.asked) == 2


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (None, "must be a string"),
        ("", "visible ASCII"),
        ("se cret", "visible ASCII"),
        (("secret", 5.0), "already expired"),
        (("secret", float("nan")), "already expired"),
        (("secret", "soon"), "pair of the token and the Unix time"),
        (("secret",), "pair of the token and the Unix time"),
        ((7, 1e12), "must be a string"),
    ],
)
def test_a_provider_that_returns_no_token(world, fleet, answer, words) -> None:
    async def main() -> None:
        with pytest.raises(pytikv.ConfigError, match=words) as caught:
            await pytikv.AsyncRawClient._open(world.process("client"), URL, {"token_provider": lambda: answer})
        assert "cret" not in str(caught.value)

    world.run(main(), process="client")


def test_an_option_that_is_not_a_provider() -> None:
    with pytest.raises(pytikv.ConfigError, match="token_provider"):
        pytikv.ClientConfig(token_provider="secret")


def test_a_client_with_tokens_does_not_connect_to_another_machine_without_tls(run, fleet, world) -> None:
    async def body(client: Any) -> None:
        raise AssertionError("connected")

    with pytest.raises(pytikv.ConfigError, match="token_without_tls=True"):
        run(body, token_provider=Provider(world), token_without_tls=False)
    assert not fleet.seen


@pytest.mark.parametrize("kind", [pytikv.AsyncRawClient, pytikv.AsyncTransactionClient])
def test_a_user_token_is_not_sent_to_another_machine_without_tls(run, fleet, kind) -> None:
    async def body(client: Any) -> None:
        async def put() -> None:
            if kind is pytikv.AsyncRawClient:
                await client.put(b"a", b"refused")
            else:
                await client.run(lambda txn: txn.put(b"a", b"refused"))

        # The first refusal is that of a request to PD, and the second that of a request to the store.
        for _ in range(2):
            with pytikv.context(user_token="of-alice"), pytest.raises(pytikv.ConfigError, match="no TLS") as caught:
                await put()
            assert caught.value.outcome is pytikv.Outcome.NOT_APPLIED
            reader = client if kind is pytikv.AsyncRawClient else client.snapshot()
            assert await reader.get(b"a") is None

    run(body, kind, token_without_tls=False)
    assert not any("authorization" in seen.headers for seen in fleet.seen)


@pytest.mark.parametrize(
    ("way", "is_secure", "is_sent"),
    [
        ("127.0.0.1:1", False, True),
        ("localhost:1", False, True),
        ("[::1]:1", False, True),
        ("store:1", True, True),
        ("store:1", False, False),
        ("127.0.0.1.example:1", False, False),
        (join_way("store:1", "127.0.0.1:1"), False, False),
        (join_way("127.0.0.1:1", "store:1"), False, False),
    ],
)
def test_a_token_needs_tls_or_a_way_within_the_machine(way: str, is_secure: bool, is_sent: bool) -> None:
    headers = RequestHeaders(way)
    headers.is_secure = is_secure
    with contextlib.nullcontext() if is_sent else pytest.raises(pytikv.ConfigError):
        assert b"Bearer t" in headers.encode("/path", (("authorization", "Bearer t"),))


@pytest.mark.parametrize("of_user", [False, True])
def test_a_token_goes_by_the_address_that_is_reached(monkeypatch, of_user) -> None:
    """Both names lead to this machine, but only one of them counts as local."""
    options = {} if of_user else {"token_provider": lambda: "secret"}

    def get(local: str) -> None:
        monkeypatch.setattr("pytikv.wire.request_headers.is_loopback_host", lambda host: host == local)
        with (
            pytikv.RawClient.connect(server.url, addresses={"*": "localhost"}, **options) as kv,
            pytikv.context(user_token="secret" if of_user else None),
        ):
            kv.get(b"a")

    with Serving() as server:
        get(local="localhost")
        with pytest.raises(pytikv.ConfigError, match="not sent to localhost"):
            get(local="127.0.0.1")
