"""Calls that add children and delete their parents, at all isolation levels, and a judge that looks for orphans."""

import collections
import contextlib
import dataclasses
import random
from typing import Any

from pytikv import TikvError
from pytikv.codec.tuples import encode
from pytikv.model import Ref, ReferenceViolation, Table

MODES: list[dict[str, Any]] = [
    {"pessimistic": pessimistic, "isolation": isolation}
    for pessimistic in (False, True)
    for isolation in ("SI", "RC", "serializable")
]
PROTOCOLS: list[dict[str, Any]] = [{}, {"causal": True}, {"one_pc": False}, {"one_pc": False, "async_commit": False}]


@dataclasses.dataclass
class Row:
    id: int
    parent: int | None = None
    other: int | None = None
    note: int = 0


class RacingReferences:
    """Users have posts, posts have comments and an editor, and a pin keeps its post from being deleted."""

    def __init__(self, prefix: bytes = b"race/") -> None:
        def table(name: str, **options: Any) -> Table[Row]:
            return Table(name, Row, prefix=prefix, **{"key": "id", **options})

        self.users = table("user")
        of_users = {"parent": Ref(self.users, "cascade"), "other": Ref(self.users, "set_null")}
        self.posts = table("post", index=["parent", "other"], refs=of_users)
        self.comments = table("comment", key=("parent", "id"), refs={"parent": Ref(self.posts, "cascade")})
        self.pins = table("pin", index=["parent"], refs={"parent": Ref(self.posts)})
        self.tables = [self.users, self.posts, self.comments, self.pins]
        self.moments: set[int] = set()
        """The timestamps of commits, or one soon after if the call does not tell it."""
        self.outcomes: collections.Counter[str] = collections.Counter()
        self._prefix = prefix

    def borders(self) -> list[bytes]:
        """Return keys that put rows, indexes and guards into different regions."""
        parts = [("user",), ("user", 6), ("post",), ("post", 0), ("post", 6), ("comment",)]
        return [self._prefix + encode(part) for part in parts]

    async def prepare(self, db: Any) -> None:
        await self.users.put_many(db, [Row(0), Row(1)])
        await self.posts.put_many(db, [Row(0, 0), Row(1, 1)])
        await self.comments.put(db, Row(0, 0))
        await self.pins.put(db, Row(0))

    def _draw(self, rng: random.Random) -> Any:
        user, editor, post, note = rng.randrange(2), rng.choice([None, 0, 1]), rng.randrange(3), rng.randrange(100)
        calls = [
            (4, lambda txn: self.users.put(txn, Row(user, note=note))),
            (5, lambda txn: self.posts.put(txn, Row(post, user, editor))),
            (2, lambda txn: self.posts.update(txn, post, other=editor)),
            (5, lambda txn: self.comments.put(txn, Row(note % 4, post))),
            (1, lambda txn: self.pins.put(txn, Row(0, post))),
            (2, lambda txn: self.pins.delete(txn, 0)),
            (2, lambda txn: self.posts.delete(txn, post)),
            (3, lambda txn: self.users.delete(txn, user)),
        ]
        return rng.choices([call for _, call in calls], [weight for weight, _ in calls])[0]

    async def call(self, db: Any, rng: random.Random, sleep: Any) -> None:
        """Make a call with the client, or some calls in a transaction. Errors are counted."""
        try:
            if rng.random() < 0.25:
                await self._draw(rng)(db)
                self.moments.add(await db.current_timestamp())
            else:
                await self._transaction(db, rng, sleep)
        except TikvError as error:
            self.outcomes[type(error).__name__] += 1
        else:
            self.outcomes["committed"] += 1

    async def _transaction(self, db: Any, rng: random.Random, sleep: Any) -> None:
        async with db.begin(**rng.choice(MODES), **rng.choice(PROTOCOLS)) as txn:
            for _ in range(rng.randint(1, 2)):
                await sleep(rng.random() * 0.02)
                with contextlib.suppress(ReferenceViolation):
                    await self._draw(rng)(txn)
            await sleep(rng.random() * 0.02)
        if txn.commit_ts is not None:
            self.moments.add(txn.commit_ts)

    async def orphans(self, snapshot: Any) -> list[tuple[str, Row]]:
        """Return the rows whose parent is missing. This reads no index."""
        rows = {table.name: await table.select().all(snapshot) for table in self.tables}
        found = []
        for table in self.tables:
            for reference in table.references.outgoing:
                ids = {None, *(row.id for row in rows[reference.parent.schema.name])}
                found += [(table.name, row) for row in rows[table.name] if getattr(row, reference.fields[0]) not in ids]
        return found

    async def judge(self, db: Any) -> None:
        """Raise AssertionError if a snapshot has an orphan, or an index is wrong."""
        for moment in [*sorted(self.moments), await db.current_timestamp()]:
            orphans = await self.orphans(await db.snapshot(moment))
            assert not orphans, f"orphans at {moment}: {orphans}"
        for table in self.tables:
            assert (await table.check(db)).is_sound
