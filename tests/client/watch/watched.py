"""A simulated server with a watching client, for the fixture `play`."""

from pytikv.server.regions import RegionEntry
from tests.support.feed_calls import Scene
from tests.support.waiting import until_async

PREFIX = b"x\0\0\0"


class Watched(Scene):
    """A server, and a client in another process. The test's commands go straight to the store."""

    def __init__(self, world, server, db):
        super().__init__(world.process("main"), server)
        self.world, self.db = world, db

    def set(self, key, value=b"v"):
        return self.put((PREFIX + key, value))

    async def up_to(self, watch, ts, seconds=10):
        """Return the changes until the watch has reached `ts`."""
        found, end = [], self.rt.now() + seconds
        while watch.resume_ts < ts:
            assert self.rt.now() < end, watch.lag
            if (change := await watch.poll(0.1)) is not None:
                found.append(change)
        return found

    async def until(self, condition):
        await until_async(condition, rt=self.rt)

    def end_subscriptions(self, error):
        for queue in list(self.hub.queues):
            queue.end(error)

    def merge(self, key):
        """Merge the store's two regions, which our servers never do. Return the id that is gone."""
        source, target = self.region(), self.region(key)
        meta = type(target.meta)()
        meta.CopyFrom(target.meta)
        meta.start_key, meta.region_epoch.version = source.start_key, max(source.version, target.version) + 2
        self.store.regions._install([RegionEntry(meta, self.store.id)])
        self.server.pd.region_heartbeat(meta, target.peer)
        return source.id

    def report_version(self, version):
        meta = self.server.pd.stores.get(self.store.id).meta
        meta.version, meta.git_hash = version, "0123abcd"
