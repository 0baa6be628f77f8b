"""Take samples of a cluster at intervals. A sample that fails leaves a gap, except that the first one must succeed."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import heapq
import time
from collections.abc import AsyncIterator, Callable
from typing import Any, Final, NamedTuple

from pytikv.client.base import client_config
from pytikv.client.keyspaces import keyspaces_of
from pytikv.client.kubernetes import plain_target
from pytikv.client.pd.keyspaces import load_keyspace
from pytikv.client.pd_http import ask_pd
from pytikv.client.regions.store_config import agreed_version
from pytikv.client.requests.cluster import Cluster, open_cluster
from pytikv.codec.api import keyspace_ranges
from pytikv.errors import ConfigError, ServerError, TikvError, UnsupportedByServer
from pytikv.rt.aio import AioRuntime
from pytikv.settings.client_config import ClientConfig
from pytikv.tools.doctor.heartbeats import DEFAULT_HEARTBEAT_S, heartbeat_s
from pytikv.tools.heat import sampling
from pytikv.tools.heat.atlas import Atlas, printable
from pytikv.tools.heat.history import History
from pytikv.tools.heat.naming import Namer
from pytikv.tools.heat.parts import END
from pytikv.tools.heat.repeats import Repeats

_EVERY_S: Final = 10.0
"""The regions of TiKV report at different moments of a minute, and buckets every 10 s."""
_MANY_REGIONS: Final = 10_000
"""With more, PD is asked only once in each heartbeat interval."""
_NAMED_SPANS: Final = 64
_NAMING_WAIT_S: Final = 2.0
_MAX_NOTE: Final = 300


@dataclasses.dataclass
class Recording:
    """What is known so far. It is whole between samples, so it can be shown after an interruption."""

    target: str = ""
    keyspace: str = ""
    """The keyspace of the URL, if it has one."""
    history: History = dataclasses.field(default_factory=History)
    atlas: Atlas = dataclasses.field(default_factory=Atlas)
    regions: int = 0
    has_buckets: bool = False
    heartbeat_s: float = DEFAULT_HEARTBEAT_S
    problems: dict[str, str] = dataclasses.field(default_factory=dict)
    """Sentences about what is missing, by subject."""

    def notes(self) -> list[str]:
        """Return what a reader of the figures must know."""
        return [printable(problem, _MAX_NOTE) for problem in self.problems.values()]


async def record(
    url: str, recording: Recording, seconds: float, every_s: float | None, on_sample: Callable[[], None]
) -> None:
    """Add samples to `recording` for `seconds`, and at least one. Raises ConfigError and the errors of connecting."""
    async with _connect(url, recording) as pd:
        recorder = await _Recorder.start(url, pd, recording)
        try:
            next_at = time.monotonic()
            end = next_at + seconds
            while True:
                await recorder.sample()
                on_sample()
                next_at = max(next_at + (every_s or _interval_s(recording)), time.monotonic())
                if next_at > end:
                    break
                await asyncio.sleep(next_at - time.monotonic())
            await recorder.finish_naming()
        finally:
            await recorder.close()


def _interval_s(recording: Recording) -> float:
    return recording.heartbeat_s if recording.regions > _MANY_REGIONS else min(_EVERY_S, recording.heartbeat_s)


class _Pd(NamedTuple):
    cluster: Cluster
    config: ClientConfig

    @property
    def deadline(self) -> float:
        return self.cluster.rt.now() + self.config.timeout

    async def get(self, path: str) -> Any:
        """Return the JSON at a path of PD's HTTP API. Raises TikvError."""
        leader = (await self.cluster.pd.way(self.deadline)).address
        try:
            status, body = await ask_pd(self.cluster, self.config, path, self.deadline)
        except TikvError:
            self.cluster.pd.leader_failed(leader)
            raise
        if status != 200:
            kind = UnsupportedByServer if status == 404 else ServerError
            raise kind(f"PD at {leader} responded to {path.partition('?')[0]} with {status}: {body!r:.200}")
        return body


@contextlib.asynccontextmanager
async def _connect(url: str, recording: Recording) -> AsyncIterator[_Pd]:
    target, config = client_config(url, {})
    if target.scheme == "embedded":
        raise ConfigError(
            "an embedded store has no regions and reports no traffic: serve it with `pytikv serve PATH`, and use the "
            "URL of the server"
        )
    recording.target, recording.keyspace = str(target), config.keyspace or ""
    async with contextlib.AsyncExitStack() as stack:
        rt = AioRuntime()
        stack.push_async_callback(rt.close)
        plain = await stack.enter_async_context(plain_target(rt, target, config))
        cluster = await open_cluster(plain.rt, plain.target, plain.config)
        stack.push_async_callback(cluster.close)
        yield _Pd(cluster, plain.config)


async def _keyspaces(pd: _Pd, only: str) -> dict[str, int]:
    """Return the ids by name of all keyspaces, or `only` of one. API v1 has none."""
    storage = await pd.cluster.store_configs.find_version(pd.deadline)
    version = agreed_version(storage, pd.config, is_raw=True)
    if only:
        return {only: await load_keyspace(pd.cluster.pd, only, pd.deadline)}
    if version == 1:
        return {}
    found = {"DEFAULT": 0}
    # PD before 6.6 cannot list keyspaces, and cannot create any either.
    with contextlib.suppress(UnsupportedByServer):
        found |= {one.name: one.id for one in await keyspaces_of(pd.cluster, pd.config, pd.deadline)}
    return found


class _Recorder:
    """Takes samples. Tables are searched in the background, so that a slow store does not delay the samples."""

    def __init__(
        self, pd: _Pd, recording: Recording, namer: Namer, ranges: list[tuple[bytes, bytes]], repeats: Repeats
    ) -> None:
        self._pd, self._recording, self._namer, self._ranges = pd, recording, namer, ranges
        self._naming: asyncio.Task[None] | None = None
        self._repeats = repeats
        self._failed = 0

    @classmethod
    async def start(cls, url: str, pd: _Pd, recording: Recording) -> _Recorder:
        stores = await pd.cluster.pd.get_all_stores(pd.deadline)
        found_s = await heartbeat_s(pd.cluster, pd.config, stores)
        recording.heartbeat_s = found_s or DEFAULT_HEARTBEAT_S
        if found_s is None:
            recording.problems["heartbeat"] = (
                f"No store's status port responded. The rates assume a heartbeat every {DEFAULT_HEARTBEAT_S:.0f} s."
            )
        keyspaces = await _keyspaces(pd, recording.keyspace)
        ranges = keyspace_ranges(keyspaces[recording.keyspace]) if recording.keyspace else [(b"", END)]
        # Only TiKV has a git hash. Our own stores report the end of traffic.
        repeats = Repeats(recording.heartbeat_s) if any(store.git_hash for store in stores) else Repeats()
        return cls(pd, recording, Namer(url, keyspaces), ranges, repeats)

    async def sample(self) -> None:
        recording, time_s = self._recording, time.time()
        self._repeats.begin(time.monotonic())
        try:
            found = await sampling.sample(self._pd.get, self._ranges, recording.heartbeat_s, self._repeats)
        except TikvError as error:
            if not recording.history.samples:
                raise
            self._failed += 1
            recording.problems["samples"] = f"Failed samples: {self._failed:,}. The last error: {error}"
            recording.history.add(time_s, (), (), recording.atlas)
            return
        if self._repeats.count:
            recording.problems["repeats"] = (
                f"Figures that stayed the same for {self._repeats.limit_s:.0f} s count as no traffic, because idle "
                "regions stop reporting."
            )
        if self._naming is None or self._naming.done():
            await self.finish_naming()
            busiest = heapq.nlargest(_NAMED_SPANS, found.spans, key=lambda span: span.written + span.read)
            self._naming = asyncio.create_task(self._namer.look(busiest))
            await asyncio.wait([self._naming], timeout=_NAMING_WAIT_S)
        self._take_names()
        recording.regions, recording.has_buckets = found.regions, found.has_buckets
        recording.history.add(time_s, found.borders, found.spans, recording.atlas)

    async def finish_naming(self) -> None:
        """Wait for the search that is running."""
        if self._naming is not None:
            await self._naming
            self._take_names()

    def _take_names(self) -> None:
        recording = self._recording
        recording.atlas = self._namer.atlas
        recording.problems.pop("names", None)
        if self._namer.problems:
            name, why = next(iter(self._namer.problems.items()))
            where = f" in keyspace {name}" if name else ""
            recording.problems["names"] = f"Some tables{where} may have no label: {why}"

    async def close(self) -> None:
        if self._naming is not None:
            self._naming.cancel()
            await asyncio.wait([self._naming])
