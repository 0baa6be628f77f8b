"""Names are resolved within the deadline of a call, and without name servers if the addresses are known."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import pytikv
from pytikv.rt.caller import CallerRuntime
from tests.support.runtimes import Collector
from tests.support.waiting import until

HOST = "store.test"


class Resolver:
    """Takes the place of `getaddrinfo`. For `HOST`, it waits until `answers` is set, and returns this machine."""

    def __init__(self) -> None:
        self.answers = threading.Event()
        self.failure: OSError | None = None
        self.asked = 0
        self._real: Callable[..., Any] = socket.getaddrinfo

    def __call__(self, host: str, port: int, *args: Any, **options: Any) -> Any:
        if host != HOST or options.get("flags"):
            return self._real(host, port, *args, **options)
        self.asked += 1
        assert self.answers.wait(30)
        if self.failure is not None:
            raise self.failure
        return self._real("127.0.0.1", port, *args, **options)


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Iterator[Resolver]:
    resolver = Resolver()
    monkeypatch.setattr(socket, "getaddrinfo", resolver)
    yield resolver
    resolver.answers.set()
    for thread in threading.enumerate():
        if thread.name == f"resolve {HOST}":
            thread.join(10)


def test_a_silent_name_server_does_not_delay_the_end_of_a_call(resolver: Resolver) -> None:
    began = time.monotonic()
    with pytest.raises(pytikv.TikvError):
        pytikv.RawClient.connect(f"tikv://{HOST}:2379", timeout=0.1)
    assert time.monotonic() - began < 15
    assert not resolver.answers.is_set()


def test_callers_share_a_look_up(caller: CallerRuntime, resolver: Resolver) -> None:
    errors: list[Any] = []

    def connect() -> None:
        try:
            caller.run(caller.connect(HOST, 1, Collector(caller), deadline=caller.now() + 20))
        except OSError as error:
            errors.append(error)

    threads = [threading.Thread(target=connect) for _ in range(5)]
    for thread in threads:
        thread.start()
    with pytest.raises(TimeoutError):
        caller.run(caller.connect(HOST, 1, Collector(caller), deadline=caller.now() + 0.05))
    assert resolver.asked == 1
    resolver.failure = socket.gaierror(socket.EAI_NONAME, "no such name")
    resolver.answers.set()
    for thread in threads:
        thread.join(20)
    assert [type(error) for error in errors] == [socket.gaierror] * 5
    assert len(set(map(id, errors))) == 5


@pytest.mark.parametrize("outage", ["silent", "failing"])
def test_known_addresses_are_used_during_an_outage_of_the_name_servers(
    real_harness: Any, resolver: Resolver, echo_port: int, outage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(rt: Any) -> None:
        async def echo() -> None:
            collector = Collector(rt)
            transport = await rt.connect(HOST, echo_port, collector, deadline=rt.now() + 10)
            transport.write(b"hello")
            assert await collector.receive(5) == b"hello"
            transport.close()

        resolver.answers.set()
        await echo()
        if outage == "silent":
            monkeypatch.setattr("pytikv.rt.names._PATIENCE_S", 0.02)
            resolver.answers.clear()
        else:
            resolver.failure = socket.gaierror(socket.EAI_AGAIN, "temporary failure in name resolution")
        await echo()
        until(lambda: resolver.asked >= 2)
        assert resolver.asked == 2

    real_harness.run(scenario)
