"""Compares ways to keep a reference valid: `refs=` with its guard keys, checked reads, and a lock on the parent's row.

Only the checked reads are serializable. The other ways have snapshot isolation, so that each pays for one protection.

Each writer has a connection of its own, as different programs have. For each way, this prints

* the time of an insert without contention; `tests/model/references/test_simulated.py` counts its round trips,
* the attempts for an insert, and the inserts a second, with all writers under one parent, first while that is left
  alone and then while it is updated all the time,
* the time to delete a parent with its children while the writers keep adding more.

    python benchmarks/reference_ways.py ~/.tiup             # starts one real PD and TiKV
    python benchmarks/reference_ways.py tikv://pd:2379      # uses a cluster, and removes its keys afterwards
    python benchmarks/reference_ways.py                     # starts `pytikv serve`
"""

import argparse
import asyncio
import contextlib
import dataclasses
import itertools
import time
import uuid
from typing import Any

import harness
from on_tikv import cluster

import pytikv
from pytikv.codec.tuples import encode
from pytikv.model import Ref, ReferenceViolation, Table

WAYS = ("guard keys", "checked reads", "locked parent")


@dataclasses.dataclass
class User:
    id: int
    visits: int = 0


@dataclasses.dataclass
class Post:
    id: int
    author: int


class Way:
    """Users and posts, with the inserts and deletes of one way. `attempts` counts those of inserts."""

    def __init__(self, name: str, prefix: bytes) -> None:
        self.name = name
        self.users = Table("user", User, key="id", prefix=prefix)
        refs = {"author": Ref(self.users, "cascade")} if name == "guard keys" else None
        self.posts = Table("post", Post, key="id", index=["author"], refs=refs, prefix=prefix)
        self.ids = itertools.count()
        self.attempts = 0
        isolation = "serializable" if name == "checked reads" else "SI"
        self._options: dict[str, Any] = {"causal": True, "isolation": isolation}

    async def insert(self, db: Any, author: int) -> None:
        """Add a post. Raises ReferenceViolation."""
        await db.run(self._insert, Post(next(self.ids), author), **self._options)

    async def _insert(self, txn: Any, post: Post) -> None:
        self.attempts += 1
        if self.name != "guard keys":
            read = self.users.get if self.name == "checked reads" else self.users.get_for_update
            if await read(txn, post.author) is None:
                raise ReferenceViolation("no such user")
        await self.posts.insert(txn, post)

    async def delete(self, db: Any, author: int) -> None:
        """Delete a user with all posts."""
        if self.name == "guard keys":
            await self.users.delete(db, author)
        else:
            await db.run(self._delete, author, **self._options)

    async def _delete(self, txn: Any, author: int) -> None:
        await self.posts.delete_many(txn, [post.id for post in await self.posts.select(author=author).all(txn)])
        await self.users.delete(txn, author)


async def crowd(way: Way, db: Any, writers: list[Any], author: int, seconds: float, *, updates: bool) -> str:
    """Let all writers insert under one parent."""
    await way.users.put(db, User(author))
    end, way.attempts, done = time.perf_counter() + seconds, 0, 0

    async def write(own: Any) -> None:
        nonlocal done
        while time.perf_counter() < end:
            with contextlib.suppress(pytikv.WriteConflict):
                await way.insert(own, author)
                done += 1

    async def update() -> None:
        while updates and time.perf_counter() < end:
            with contextlib.suppress(pytikv.WriteConflict):
                await way.users.update(db, author, visits=done)

    await asyncio.gather(update(), *map(write, writers))
    return f"{way.attempts / max(done, 1):.2f} attempts, {done / seconds:,.0f}/s"


async def busy_delete(way: Way, db: Any, writers: list[Any], author: int, children: int) -> str:
    """Delete a parent while the writers insert under it."""
    await way.users.put(db, User(author))
    await way.posts.put_many(db, [Post(next(way.ids), author) for _ in range(children)])
    is_over = False

    async def write(own: Any) -> None:
        while not is_over:
            with contextlib.suppress(pytikv.WriteConflict, ReferenceViolation):
                await way.insert(own, author)

    tasks = [asyncio.create_task(write(own)) for own in writers]
    await asyncio.sleep(0.5)
    began = time.perf_counter()
    try:
        await way.delete(db, author)
        result = f"{time.perf_counter() - began:.2f} s"
    except pytikv.TikvError as error:
        result = f"{type(error).__name__} after {time.perf_counter() - began:.0f} s"
    is_over = True
    await asyncio.gather(*tasks)
    assert await way.users.exists(db, author) or not await way.posts.select(author=author).count(db), "orphans"
    return result


async def lone_insert(way: Way, db: Any, author: int) -> str:
    """Return the median time of an insert without contention."""
    await way.users.put(db, User(author))
    times = []
    for _ in range(101):
        began = time.perf_counter()
        await way.insert(db, author)
        times.append(time.perf_counter() - began)
    return f"{sorted(times)[50] * 1000:.1f} ms"


async def measure(url: str, options: argparse.Namespace) -> None:
    """Print a table with a row for each way."""
    print("| way | lone insert | one parent | one parent that is updated | delete under inserts |\n" + "|---" * 5 + "|")
    async with contextlib.AsyncExitStack() as stack:
        connecting = (pytikv.AsyncTransactionClient.connect(url) for _ in range(options.writers + 1))
        db, *writers = [await stack.enter_async_context(one) for one in connecting]
        for name in options.ways:
            prefix = f"bench_{uuid.uuid4().hex[:8]}/".encode()
            stack.push_async_callback(db.delete_range, prefix, prefix + b"\xff")
            # Parents and children of real tables are rarely in one region.
            await db.split([prefix + encode(("user",))])
            way = Way(name, prefix)
            cells = [
                await lone_insert(way, db, 0),
                await crowd(way, db, writers, 1, options.seconds, updates=False),
                await crowd(way, db, writers, 2, options.seconds, updates=True),
                await busy_delete(way, db, writers, 3, options.children),
            ]
            print(f"| {name} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    """Start the store, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("target", nargs="?", help="a folder with TiKV's binaries, or a URL")
    parser.add_argument("--writers", type=int, default=16)
    parser.add_argument("--children", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--ways", nargs="+", choices=WAYS, default=WAYS)
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        if options.target is None:
            url = stack.enter_context(harness.our_server()).url
        else:
            url = stack.enter_context(cluster(options.target))
        asyncio.run(measure(url, options))


if __name__ == "__main__":
    main()
