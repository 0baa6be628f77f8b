"""How long `connect` may take: the `timeout` of the client."""

import asyncio
from typing import Any

import pytest

import pytikv
from pytikv.calls.current import effective
from pytikv.errors import ConnectionFailed

pytestmark = pytest.mark.python_version


@pytest.mark.parametrize(
    ("query", "options", "seconds"),
    [("", {}, 30), ("", {"timeout": 0.5}, 0.5), ("", {"timeout": 30}, 30), ("?timeout=60", {}, 60)],
)
@pytest.mark.parametrize("client", [pytikv.RawClient, pytikv.AsyncTransactionClient])
def test_time_to_connect(monkeypatch: Any, client: Any, query: str, options: Any, seconds: float) -> None:
    left: list[float] = []

    async def open_backend(rt: Any, target: Any, config: Any) -> Any:
        now = rt.now()
        left.append(effective(now, config.timeout) - now)
        raise ConnectionFailed("nobody there")

    monkeypatch.setattr(getattr(client, "_CORE", client), "_open_backend", staticmethod(open_backend))
    target = "tikv://127.0.0.1:1" + query
    if client is pytikv.RawClient:
        with pytest.raises(ConnectionFailed):
            client.connect(target, **options)
    else:
        with pytest.raises(ConnectionFailed):
            asyncio.run(client.connect(target, **options))
    assert left == [pytest.approx(seconds, abs=0.1)]


def test_calls_have_thirty_seconds() -> None:
    with pytikv.RawClient.connect("embedded://:memory:") as kv:
        assert kv.config.timeout == 30
