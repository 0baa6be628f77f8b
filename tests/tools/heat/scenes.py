"""A PD that is only a list of regions, and recordings made from it."""

import asyncio
import bisect
from urllib.parse import parse_qs, urlsplit

from pytikv.codec import memcomparable
from pytikv.codec.tuples import encode
from pytikv.model.upkeep.footprint import TableLocation
from pytikv.tools.heat import recording
from pytikv.tools.heat.atlas import END, Atlas, table_parts
from pytikv.tools.heat.history import Repeats
from pytikv.tools.heat.recording import Recording

EVERYTHING = [(b"", END)]
START_S = 1_800_000_000.0


def border(*parts):
    return memcomparable.encode(encode(parts))


def table(name, *indexes, shards=0, keyspace=""):
    parts = table_parts(TableLocation(name, b"", False), indexes, shards, has_groups=False)
    encoded = memcomparable.encode
    return [part._replace(start=encoded(part.start), end=encoded(part.end), keyspace=keyspace) for part in parts]


class Pd:
    """Responds like PD 8.5. `traffic` has the bytes written and read, by the start of a region."""

    def __init__(self, borders, traffic=None, buckets=None):
        self.starts, self.traffic, self.buckets = [b"", *sorted(borders)], traffic or {}, buckets or {}
        self.paths = []

    def __call__(self, path):
        self.paths.append(path)
        query = parse_qs(urlsplit(path).query, encoding="latin-1", keep_blank_values=True)
        if "hotspot/buckets" in path:
            return self.buckets
        key, end_key = (query[name][0].encode("latin-1") for name in ("key", "end_key"))
        first = bisect.bisect_right(self.starts, key) - 1
        last = bisect.bisect_left(self.starts, end_key) if end_key else len(self.starts)
        return {"regions": [self._region(at) for at in range(first, min(last, first + int(query["limit"][0])))]}

    def _region(self, at):
        start, end = (*self.starts[at : at + 2], b"")[:2]
        written, read = self.traffic.get(start, (0, 0))
        region = {"id": at + 1, "start_key": start.hex().upper(), "end_key": end.hex().upper()}
        region |= {"leader": {"store_id": 7}, "written_bytes": written, "read_bytes": read}
        return region | ({"buckets": [region["start_key"], region["end_key"]]} if self.buckets else {})


def sample(pd, ranges, heartbeat_s, repeats=None):
    async def get(path):
        return pd(path)

    return asyncio.run(recording.sample(get, ranges, heartbeat_s, repeats or Repeats()))


def recorded(parts, *pds):
    """Return a recording with one sample of each PD. None is a sample that failed."""
    recording = Recording("tikv://pd1:2379", atlas=Atlas(parts), heartbeat_s=1.0)
    for number, pd in enumerate(pds):
        borders, spans, recording.regions, _ = sample(pd, EVERYTHING, 1.0) if pd else ((), (), recording.regions, False)
        recording.history.add(START_S + 10 * number, borders, spans, recording.atlas)
    return recording
