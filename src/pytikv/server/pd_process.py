"""PD in its own process with its own data directory, for `pytikv pd-server`.

It allocates timestamps and ids, knows regions and stores, and moves replicas and leaders between stores
(`pd.coordinator`). There is only one PD: a cluster that must survive the loss of its PD needs real PD servers.

Start: check the configuration, open the engine (which locks the directory), listen, load the data, serve. Timestamps
continue above all earlier timestamps.
"""

import dataclasses
import logging

from pytikv.codec.address import split_address
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.engine.opening import open_engine
from pytikv.server.http import shared_port
from pytikv.server.main import BaseServer, run_server
from pytikv.server.metrics.counters import PdMetrics
from pytikv.server.pd.config import PdProcessConfig, url_address
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.http.api import PdApi
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.services import pd_routes
from pytikv.server.pd.settings import Settings
from pytikv.server.ports import open_port

_STOP_S = 5.0
_log = logging.getLogger("pytikv.server")


class PdProcess(BaseServer[PdProcessConfig]):
    """A PD without a store. After `await start()`, clients connect to `urls`, until `await stop()`."""

    def __init__(self, rt: Runtime, config: PdProcessConfig) -> None:
        super().__init__(rt, config)
        self.pd: PdServer | None = None
        self._coordinator: Coordinator | None = None

    @property
    def urls(self) -> tuple[str, ...]:
        """The URLs that clients and stores get."""
        scheme = "http" if self.config.tls is None else "https"
        return self.config.advertise_client_urls or tuple(f"{scheme}://{port.address}" for port in self.ports.values())

    async def _start(self) -> None:
        config, rt = self.config, self.rt
        self.engine = await rt.run_blocking(open_engine, config.directory, True)
        for number, url in enumerate(config.client_urls):
            address = url_address("client-urls", url, tls=config.tls is not None)
            self.ports[f"client-{number}"] = await open_port(rt, address, split_address(address), config.tls)
        self.pd = pd = await rt.run_blocking(self._open_pd, self.engine)
        settings = await rt.run_blocking(Settings, pd)
        self._coordinator = coordinator = Coordinator(rt, pd, settings)
        self._start_background(coordinator.run, "pd-coordinator")
        counts = PdMetrics(rt.now)
        api = PdApi(rt, pd, settings, counts, coordinator)
        factory = shared_port(rt, pd_routes(rt, pd, counts, coordinator), api.read, api.handle)
        for port in self.ports.values():
            port.serve(factory)
        _log.info("PD %s of cluster %d on %s, data in %s", config.name, pd.cluster_id, self.urls[0], config.directory)

    def _open_pd(self, engine: Engine) -> PdServer:
        config = dataclasses.replace(self.config, client_urls=self.urls, data_dir=self.config.directory)
        return PdServer(EngineMeta(engine), config, time=self.rt.time, getrandbits=self.rt.rng.getrandbits)

    async def stop(self) -> None:
        """Let running requests finish within 5 s, then close everything. Idempotent."""
        deadline = self.rt.now() + _STOP_S
        await self._close_ports(deadline)
        if self._coordinator is not None:
            self._coordinator.stop()
        await self._wait_for_background(deadline)
        await self._close_engine()


def main_pd(config: PdProcessConfig, *, as_json: bool = False) -> int:
    """Run PD until SIGINT or SIGTERM. See `run_server`."""
    return run_server(
        "pd-server", lambda rt, fail: PdProcess(rt, config), lambda process: process.urls[0], as_json=as_json
    )
