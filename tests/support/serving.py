"""A server in a thread of the test's process, so that the test can reach into it."""

import asyncio
import threading
from typing import Any

import pytest

import pytikv
from pytikv.codec import api
from pytikv.rt.aio import AioRuntime
from pytikv.server.serve import ServeConfig, Server


class Serving:
    """A server with an event loop in its own thread. Keyword arguments are options of `ServeConfig`."""

    def __init__(self, mode: str = "1", **options: Any) -> None:
        self.mode = mode
        self._options = {"addr": "127.0.0.1:0", "pd_addr": "127.0.0.1:0", "status_addr": "127.0.0.1:0", **options}
        self._ready = threading.Event()
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=lambda: asyncio.run(self._main()), daemon=True, name="server")

    async def _main(self) -> None:
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        rt = AioRuntime()
        self.server = Server(rt, ServeConfig(api_version=self.mode, **self._options))
        try:
            await self.server.start()
        except BaseException as error:
            self._failure = error
            self._ready.set()
            return
        self.url = self.server.url
        self._ready.set()
        await self._stop.wait()
        await self.server.stop()
        await rt.close()

    def __enter__(self) -> Serving:
        self._thread.start()
        assert self._ready.wait(100)
        if self._failure is not None:
            self._thread.join(100)
            raise self._failure
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(100)

    @property
    def api_version(self) -> int:
        return 2 if self.mode == "2" else 1

    def connect(self, **options: Any) -> Any:
        return pytikv.RawClient.connect(self.url, api_version=self.api_version, **options)

    def split(self, key: bytes) -> None:
        """Split a region at a user key of the default keyspace."""
        codec = api.v2(0, is_raw=True) if self.mode == "2" else api.raw_v1()
        border = codec.region_key(codec.encode_key(key))
        store = self.server.store
        region = next(
            entry
            for entry in store.regions.entries
            if entry.start_key <= border and not (entry.end_key and border >= entry.end_key)
        )
        if region.start_key != border:
            store.split(region, [border])


@pytest.fixture(scope="session")
def serving() -> type[Serving]:
    """Start a server with `with serving("1ttl") as server:`."""
    return Serving
