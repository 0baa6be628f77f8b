"""Take samples of a cluster at intervals. A sample that fails leaves a gap, except that the first one must succeed."""

import asyncio
import contextlib
import dataclasses
import heapq
import itertools
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from pytikv import AsyncRawClient, AsyncTransactionClient
from pytikv.client.base import client_config
from pytikv.client.handover import connect_async_for_admin
from pytikv.client.keyspaces import keyspaces_of
from pytikv.client.kubernetes import plain_target
from pytikv.client.pd.keyspaces import load_keyspace
from pytikv.client.pd_http import ask_pd
from pytikv.client.regions.store_config import agreed_version
from pytikv.client.requests.cluster import Cluster, open_cluster
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.codec import api, memcomparable
from pytikv.codec.api import keyspace_ranges
from pytikv.errors import ConfigError, ServerError, TikvError, UnsupportedByServer
from pytikv.files.escape import escape
from pytikv.model.schema.catalog.row import CatalogRow, marked_version
from pytikv.model.upkeep.discovery import stored_tables
from pytikv.model.upkeep.footprint import TableLocation, footprint, places_of
from pytikv.rt.aio import AioRuntime
from pytikv.settings.client_config import ClientConfig
from pytikv.tools.doctor.heartbeats import DEFAULT_HEARTBEAT_S, heartbeat_s
from pytikv.tools.heat.atlas import END, Atlas, NamedRange, printable, table_parts
from pytikv.tools.heat.history import History, Repeats, Span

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
            found = await sample(self._pd.get, self._ranges, recording.heartbeat_s, self._repeats)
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


# --- sampling ---------------------------------------------------------------------------------------------------------
# Read the traffic of all regions, and of hot buckets, from PD's HTTP API.
#
# A region has the amounts of its last heartbeat, and a bucket has rates. PD lists only the buckets that have been hot
# for some time. Regions are read in pages, so they can split and merge while a sample is taken.
#
# Sources: PD server/api/region.go, pkg/response/region.go, pkg/statistics/buckets/hot_bucket_cache.go.

Get = Callable[[str], Awaitable[Any]]
"""Returns the JSON at a path of PD."""

_PAGE: Final = 500
"""With keys of the largest size, a page just fits the limit of a response."""
_ALL_BUCKETS_UP_TO: Final = 2_000
"""If more regions have buckets, only those of the `_BUSIEST` are read."""
_BUSIEST: Final = 200
_LEAST_RATE: Final = 10
"""PD ignores a change of less than 500 bytes in a heartbeat, so an idle region can keep such a figure for ever."""


class Sample(NamedTuple):
    """The borders of all regions and hot buckets, and the spans that have traffic."""

    borders: list[bytes]
    spans: list[Span]
    regions: int
    has_buckets: bool


async def sample(get: Get, ranges: Sequence[tuple[bytes, bytes]], heartbeat_s: float, repeats: Repeats) -> Sample:
    """Return the traffic of the regions that overlap the sorted ranges. Raises ServerError, and what `get` does."""
    borders: list[bytes] = []
    spans: list[Span] = []
    with_buckets: list[Span] = []
    try:
        async for start, end, region in _regions(get, ranges):
            written, read = _rate(region["written_bytes"], heartbeat_s), _rate(region["read_bytes"], heartbeat_s)
            store_id = int((region.get("leader") or {}).get("store_id", 0))
            span = Span(start, end, written, read, written, read, 1, int(region["id"]), store_id)
            (with_buckets if region.get("buckets") else spans).append(repeats.fresh(span))
            borders += (start, end)
        regions = len(spans) + len(with_buckets)
        hot = await _hot_buckets(get, with_buckets)
        for span in with_buckets:
            spans += _by_buckets(span, hot.get(str(span.region_id), ()))
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError) as error:
        raise ServerError(f"PD's list of regions has an unknown form ({error!r:.200})") from error
    borders += (border for span in spans if span.is_bucket for border in span.borders)
    return Sample(borders, [span for span in spans if span.written or span.read], regions, bool(with_buckets))


async def _regions(get: Get, ranges: Sequence[tuple[bytes, bytes]]) -> AsyncIterator[tuple[bytes, bytes, Any]]:
    """Yield the start, the end and the JSON of each region. No two overlap."""
    done = b""
    for low, high in ranges:
        while (position := max(low, done)) < high:
            end_key = "" if high == END else quote(high, safe="")
            query = f"key={quote(position, safe='')}&end_key={end_key}&limit={_PAGE}"
            page = await get(f"/pd/api/v1/regions/key?{query}")
            for region in page["regions"] or ():
                start, end = _range(region)
                # A region that was merged since the page before begins before `done`.
                if end > done and start < high:
                    yield max(done, start), end, region
                    done = end
            if done <= position:
                break


def _rate(amount: int, heartbeat_s: float) -> float:
    rate = amount / heartbeat_s
    return rate if rate >= _LEAST_RATE else 0.0


def _range(found: Any) -> tuple[bytes, bytes]:
    return bytes.fromhex(found["start_key"]), bytes.fromhex(found["end_key"]) or END


async def _hot_buckets(get: Get, regions: Sequence[Span]) -> Any:
    if not regions:
        return {}
    path = "/pd/api/v1/hotspot/buckets"
    if len(regions) > _ALL_BUCKETS_UP_TO:
        busiest = heapq.nlargest(_BUSIEST, regions, key=lambda span: span.written + span.read)
        path += "?" + "&".join(f"region_id={span.region_id}" for span in busiest)
    try:
        return await get(path) or {}
    except UnsupportedByServer:
        # PD before 7.3 does not list buckets, so all traffic counts for the region.
        return {}


def _by_buckets(region: Span, buckets: Sequence[Any]) -> list[Span]:
    """Return the hot buckets of a region, and a span over the whole region for traffic that they do not explain."""
    spans = []
    for bucket in buckets:
        start, end = _range(bucket)
        written, read = float(bucket["write_bytes"]), float(bucket["read_bytes"])
        # After a split, PD has the buckets of the former region until the next report.
        if region.start <= start < end <= region.end:
            spans.append(region._replace(start=start, end=end, is_bucket=True).with_rates(written, read))
    if len(spans) == 1 and spans[0].borders == region.borders:
        return [spans[0]._replace(is_bucket=False)]
    written = _unexplained(region.written, sum(span.written for span in spans))
    read = _unexplained(region.read, sum(span.read for span in spans))
    return [*spans, region.with_rates(written, read)]


def _unexplained(of_region: float, of_buckets: float) -> float:
    """The two figures are from different periods, so only a large difference means anything."""
    return of_region - of_buckets if of_region > 2 * of_buckets else 0.0


# --- naming -----------------------------------------------------------------------------------------------------------
# Find the tables of the keyspaces that have traffic. This only reads.
#
# A search costs a few requests for each table, and reads at most `discovery.MAX_OTHER_KEYS` keys of no table. It is
# repeated for tables that appear later, but rarely enough to take only a hundredth of the time.

_SEARCH_S: Final = 30.0
_AGAIN_S: Final = 30.0
_PAUSE_FACTOR: Final = 100
"""A keyspace is searched again after so many times the duration of its search, and at least after `_AGAIN_S`."""
_AT_ONCE: Final = 8
"""The most keyspaces to search after one sample."""


class Namer:
    """Keeps `atlas` up to date. `keyspaces` has the ids by name, and is empty with API v1."""

    def __init__(self, url: str, keyspaces: Mapping[str, int]) -> None:
        self._url = url
        self._ids = keyspaces
        self._whole = {name: _whole(name, keyspace_id) for name, keyspace_id in self._ids.items()}
        self._keyspaces = Atlas(itertools.chain.from_iterable(self._whole.values()))
        self._found: dict[str, list[NamedRange]] = {}
        self._next_at: dict[str, float] = {}
        self.atlas = self._make_atlas()
        self.problems: dict[str, str] = {}
        """By keyspace: why some of its tables may have no name."""

    def _make_atlas(self) -> Atlas:
        parts = itertools.chain.from_iterable((self._whole | self._found).values())
        return Atlas(parts, self._keyspaces if self._ids else None)

    async def look(self, busiest: Sequence[Span]) -> None:
        """Search the keyspaces of some spans that are due. New keyspaces come first, in the order of the spans."""
        touched = (part.keyspace for span in busiest for part in self._keyspaces.parts_in(span.start, span.end))
        names = dict.fromkeys(touched) if self._ids else [""]
        due = [name for name in names if time.monotonic() >= self._next_at.get(name, 0.0)]
        due.sort(key=lambda name: name in self._next_at)
        for name in due[:_AT_ONCE]:
            began = time.monotonic()
            self.problems.pop(name, None)
            try:
                async with asyncio.timeout(_SEARCH_S):
                    self._found[name] = await self._search(name, busiest)
            except (TikvError, TimeoutError, ValueError, TypeError, AttributeError) as error:
                # The last three come from a damaged catalog row, or borders that are not those of transactions.
                self.problems[name] = str(error) or f"the search took more than {_SEARCH_S:.0f} s"
            self.atlas = self._make_atlas()
            self._next_at[name] = began + max(_AGAIN_S, _PAUSE_FACTOR * (time.monotonic() - began))

    async def _search(self, name: str, busiest: Sequence[Span]) -> list[NamedRange]:
        options: dict[str, Any] = {"keyspace": name} if name else {}
        codec = api.v2(self._ids[name], is_raw=False) if name else api.txn_v1()
        async with connect_async_for_admin(AsyncTransactionClient, self._url, **options) as db:
            places, is_complete = await _places(db, _user_keys(codec, busiest))
            parts = await _parts(await db.snapshot(), places)
        if not is_complete:
            self.problems[name] = "the search ended after many keys that belong to no table"
        found = [_with_borders(part, codec)._replace(keyspace=name) for part in parts]
        if name:
            async with connect_async_for_admin(AsyncRawClient, self._url, **options) as raw:
                if await _first_key(raw.scan(limit=1, keys_only=True)) is not None:
                    found.append(self._whole[name][0])
        return found


def _whole(name: str, keyspace_id: int) -> list[NamedRange]:
    raw, transactional = api.keyspace_ranges(keyspace_id)
    return [
        NamedRange(*raw, "raw keys", keyspace=name),
        NamedRange(*transactional, "transactional keys", keyspace=name),
    ]


def _with_borders(part: NamedRange, codec: api.KeyCodec) -> NamedRange:
    start, end = codec.encode_range(part.start, b"" if part.end == END else part.end)
    return part._replace(start=codec.region_border(start), end=codec.region_border(end) or END)


def _user_keys(codec: api.KeyCodec, spans: Sequence[Span]) -> list[bytes]:
    """Return those borders of the spans that are keys of a keyspace."""
    keys = []
    for border in (border for span in spans for border in span.borders):
        with contextlib.suppress(ValueError):
            keys.append(codec.decode_key(memcomparable.decode(border)[0]))
    return keys


async def _places(db: AsyncTransactionClient, hints: Sequence[bytes]) -> tuple[set[TableLocation], bool]:
    """Return the tables, and whether these are all. If the search ends early, `hints` are keys of further tables."""
    found, is_complete = await stored_tables(db)
    if not is_complete:
        for head in {place.head for key in hints for place in places_of(key) if not place.is_text}:
            found += (await stored_tables(db, head))[0]
    return {table.place for table in found}, is_complete


async def _parts(snapshot: AsyncSnapshot, places: set[TableLocation]) -> list[NamedRange]:
    """Return the parts of the tables, and one for each range between them that has keys."""
    catalogs = await snapshot.batch_get([place.catalog_key for place in places])
    parts: list[NamedRange] = []
    taken = [(END, END)]
    counts = Counter(place.name for place in places)
    for place in places:
        catalog = catalogs.get(place.catalog_key)
        row, keys = CatalogRow.decode(catalog), footprint(place, catalog)
        indexes = [name for name in row.indexes if not marked_version(name)]
        own = table_parts(place, indexes, int(row.rows.get("shards", 0)), has_groups=bool(row.rows.get("groups")))
        shown = place.name if counts[place.name] == 1 else printable(escape(place.prefix), 24) + place.name
        parts += [part._replace(name=shown) for part in own]
        taken += [*keys.data, *keys.notes, *keys.sequences, (place.catalog_key, place.catalog_key + b"\0")]
    position = b""
    for start, end in sorted(taken):
        if position < start:
            first = await _first_key(snapshot.scan(position, None if start == END else start, limit=1, keys_only=True))
            if first is not None:
                parts.append(NamedRange(position, start, "other keys", f"such as {printable(escape(first), 24)}"))
        position = max(position, end)
    return parts


async def _first_key(pairs: AsyncIterator[tuple[bytes, bytes]]) -> bytes | None:
    keys = [key async for key, _ in pairs]
    return keys[0] if keys else None
