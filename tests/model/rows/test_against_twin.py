"""Compares random operations on a table, in both kinds of transactions, with a dictionary, including index entries."""

import dataclasses
import datetime
import itertools
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from pytikv.codec.tuples import encode
from pytikv.model import Desc, RowExists, UniqueViolation
from pytikv.testing.sim import World
from tests.support.cases import each_value
from tests.support.expiry import Clock
from tests.support.model_drivers import DRIVERS
from tests.support.model_tables import CLASSES, FIELDS, DataUser, PydanticUser, StructUser, make_table, plain
from tests.support.table_parts import inner_table
from tests.support.txn_world import Fault, Store

IDS = st.integers(-1, 2)
FLOATS = st.sampled_from([0.0, -1.5, 2, 1e300])
RECORDS = st.fixed_dictionaries(
    {"id": IDS},
    optional={
        "email": st.sampled_from(["a", "b", "", None]),
        "age": st.integers(0, 3),
        "city": st.sampled_from(["", "Rom", "Ro\0", "\U0001f600"]),
        "score": FLOATS,
        "tags": st.lists(st.sampled_from(["x", "y", "x\0"]), max_size=3),
        "photo": st.sampled_from([b"", b"\xff\0" * 100]),
        "note": st.sampled_from(["", "n" * 200]),
    },
)
CHANGES = st.dictionaries(st.just("age"), st.integers(0, 3)) | st.fixed_dictionaries(
    {},
    optional={
        "email": st.sampled_from(["a", "b", None]),
        "city": st.sampled_from(["", "Rom"]),
        "tags": st.just(["y"]),
        "photo": st.just(b"new"),
    },
)
NAMES = st.lists(st.sampled_from(FIELDS), min_size=1, max_size=3, unique=True)
STEPS = st.one_of(
    st.tuples(st.just("put"), RECORDS),
    st.tuples(st.just("insert"), RECORDS),
    st.tuples(st.just("put_many"), st.lists(RECORDS, max_size=4)),
    st.tuples(st.just("insert_many"), st.lists(RECORDS, max_size=4)),
    st.tuples(st.just("update"), IDS, CHANGES),
    st.tuples(st.just("delete"), IDS),
    st.tuples(st.just("delete_many"), st.lists(IDS, max_size=3)),
    st.tuples(st.just("get"), IDS),
    st.tuples(st.just("get_many"), st.lists(IDS, max_size=4)),
    st.tuples(st.just("get_many_for_update"), st.lists(IDS, max_size=4)),
    st.tuples(st.just("by"), st.sampled_from(["a", "b", ""])),
    st.tuples(st.just("fields"), IDS, NAMES),
    st.tuples(st.just("exists"), IDS),
)
TRANSACTIONS = st.lists(st.tuples(st.booleans(), st.lists(STEPS, max_size=8), st.booleans()), max_size=4)
KINDS = [(kind, codec) for kind in CLASSES for codec in (["protobuf"] if kind == "protobuf" else ["json", "msgpack"])]
OPTIONS = st.fixed_dictionaries(
    {
        "groups": st.booleans(),
        "shards": st.sampled_from([0, 3]),
        "compress": st.booleans(),
        "key": st.sampled_from(["id", Desc("id")]),
        "version": st.sampled_from([0, 300]),
    }
)

Rows = dict[int, dict[str, Any]]


class Refused(Exception):
    """The error that the reference dictionary expects."""


class Twin:
    """The operations of a table, applied to a dictionary."""

    def __init__(self, rows: Rows) -> None:
        self.rows = dict(rows)
        self.forget_expired = lambda rows: None

    def put(self, records: list[dict[str, Any]], must_be_new: bool) -> None:
        rows = dict(self.rows)
        for record in records:
            if must_be_new and record["id"] in rows:
                raise Refused("exists")
            rows[record["id"]] = record
        self.forget_expired(rows)
        if any(self._clash(one, other) for one, other in itertools.combinations(rows.values(), 2)):
            raise Refused("unique")
        self.rows = rows

    @staticmethod
    def _clash(one: dict[str, Any], other: dict[str, Any]) -> bool:
        same_place = one["city"] == other["city"] and one["age"] == other["age"] and one["age"] >= 2
        return same_place or (one["email"] is not None and one["email"] == other["email"])


def write(driver: Any, call: Any, twin: Twin, records: list[dict[str, Any]], must_be_new: bool) -> None:
    """Make a call that writes records. It must be refused exactly if the reference refuses it."""
    before = dict(twin.rows)
    try:
        twin.put(records, must_be_new)
        expected = None
    except Refused as error:
        expected = str(error)
    if expected is None:
        driver.do(call())
        return
    with pytest.raises(UniqueViolation if expected == "unique" else RowExists) as caught:
        driver.do(call())
    assert caught.value.table == "user"
    assert twin.rows == before


class Player:
    """Runs the steps on a table and on its reference."""

    plain = staticmethod(plain)

    def __init__(self, driver: Any, table: Any) -> None:
        self.driver = driver
        self.table = table
        self.cls = table.cls

    def record(self, values: dict[str, Any]) -> Any:
        return self.cls(**values)

    def step(self, txn: Any, twin: Twin, name: str, *arguments: Any) -> None:
        table, do = self.table, self.driver.do
        if name in ("put", "insert", "put_many", "insert_many"):
            given = arguments[0] if name.endswith("many") else [arguments[0]]
            records = [self.record(values) for values in given]
            method = getattr(table, name)
            call = (lambda: method(txn, records)) if name.endswith("many") else (lambda: method(txn, records[0]))
            write(self.driver, call, twin, [self.plain(record) for record in records], name.startswith("insert"))
        elif name == "update":
            key, changes = arguments
            if key in twin.rows:
                write(
                    self.driver,
                    lambda: table.update(txn, key, **changes),
                    twin,
                    [{**twin.rows[key], **changes}],
                    False,
                )
            else:
                assert do(table.update(txn, key, **changes)) is None
        elif name == "delete":
            assert do(table.delete(txn, arguments[0])) is (twin.rows.pop(arguments[0], None) is not None)
        elif name == "delete_many":
            gone = [twin.rows.pop(key, None) for key in arguments[0]]
            assert do(table.delete_many(txn, arguments[0])) == sum(row is not None for row in gone)
        else:
            self.read(txn, twin, name, *arguments)

    def read(self, txn: Any, twin: Twin, name: str, *arguments: Any) -> None:
        table, do, rows = self.table, self.driver.do, twin.rows
        if name == "get":
            self.same(do(table.get(txn, arguments[0])), rows.get(arguments[0]))
        elif name.startswith("get_many"):
            found = do(getattr(table, name)(txn, arguments[0]))
            assert len(found) == len(arguments[0])
            for record, key in zip(found, arguments[0], strict=True):
                self.same(record, rows.get(key))
        elif name == "by":
            wanted = [row for row in rows.values() if row["email"] == arguments[0]]
            self.same(do(table.by(txn, email=arguments[0])), wanted[0] if wanted else None)
        elif name == "exists":
            assert do(table.exists(txn, arguments[0])) is (arguments[0] in rows)
        else:
            key, names = arguments
            found = do(table.get(txn, key, fields=names))
            expected = None if key not in rows else {one: rows[key][one] for one in names}
            assert (found if found is None else {one: self.listed(value) for one, value in found.items()}) == expected

    @staticmethod
    def listed(value: Any) -> Any:
        return value if isinstance(value, (str, bytes)) or not hasattr(value, "__iter__") else list(value)

    def same(self, record: Any, expected: dict[str, Any] | None) -> None:
        assert (record is None) is (expected is None)
        if record is not None:
            assert isinstance(record, self.cls)
            assert self.plain(record) == expected

    def play(self, transactions: list[tuple[bool, list[tuple[Any, ...]], bool]]) -> None:
        rows: Rows = {}
        for is_pessimistic, steps, commits in transactions:
            twin = Twin(rows)
            txn = self.driver.begin(pessimistic=is_pessimistic)
            for what in steps:
                self.step(txn, twin, *what)
            self.driver.do(txn.commit() if commits else txn.rollback())
            if commits:
                rows = twin.rows
            self.check_stored(rows)

    def check_stored(self, rows: Rows) -> None:
        """Check that the stored keys are exactly those that the rows require, and that `check` finds no problem."""
        core = inner_table(self.table)
        expected: dict[bytes, bytes] = {}
        entries: dict[bytes, bytes] = {}
        for row in rows.values():
            record = self.record(row)
            key = core.layout.key_of(record)
            encoded = core.layout.encoded_key(key)
            expected.update(dict.fromkeys(core.stored.places(encoded), b""))
            entries.update((one.key, one.value) for one in core.layout.entries(record, encoded, key))
        low = self.table.schema.prefix
        txn = self.driver.begin()
        found = dict(self.driver.rows(txn.scan(low, low + b"\xff")))
        self.driver.do(txn.rollback())
        found.pop(low + encode(("user", 2)), None)  # the catalog's row
        found.pop(low + encode(("user", 8)), None)  # the schema
        found.pop(low + encode(("user", 4, "until")), None)  # the position of sweeps
        assert sorted(found) == sorted([*expected, *entries])
        assert {key: found[key] for key in entries} == entries
        if self.driver.db is None:
            return
        report = self.driver.do(self.table.check(self.driver.db))
        assert report.is_sound, report
        assert report.rows == len(rows)


_numbers: Iterator[int] = itertools.count()


def play(driver: Any, kind: str, codec: str, options: dict[str, Any], transactions: Any) -> None:
    prefix = b"twin %d/" % next(_numbers)  # a separate prefix, because the store is shared
    Player(driver, make_table(kind, codec, prefix=prefix, **options)).play(transactions)


@each_value(pytest.mark.parametrize("way", DRIVERS), pytest.mark.parametrize(("kind", "codec"), KINDS))
@settings(max_examples=12)
@given(options=OPTIONS, transactions=TRANSACTIONS)
def test_a_table_behaves_like_a_dictionary(
    way: str, kind: str, codec: str, options: dict[str, Any], transactions: Any
) -> None:
    driver = DRIVERS[way]("embedded://:memory:")
    try:
        play(driver, kind, codec, options, transactions)
    finally:
        driver.close()


@dataclasses.dataclass
class ExpiringDataUser(DataUser):
    until: datetime.datetime | None = None


class ExpiringStructUser(StructUser):
    until: datetime.datetime | None = None


class ExpiringPydanticUser(PydanticUser):
    until: datetime.datetime | None = None


EXPIRING = {"dataclass": ExpiringDataUser, "struct": ExpiringStructUser, "pydantic": ExpiringPydanticUser}
LIVES = st.lists(st.sampled_from([None, -100, 0, 1, 20]), min_size=1, max_size=5)
PAUSES = st.lists(st.tuples(st.sampled_from([0, 1, 20]), st.booleans()), min_size=5, max_size=5)


class ExpiringPlayer(Player):
    """Gives each written row the next of `lives` as its time. The reference forgets a row when it expires.

    After each transaction, the next of `pauses` says how many seconds pass, and whether a sweep follows.
    """

    def __init__(self, driver: Any, table: Any, lives: list[int | None], pauses: list[tuple[int, bool]]) -> None:
        super().__init__(driver, table)
        self.clock = Clock(driver.db)
        self.lives = itertools.cycle(lives)
        self.pauses = iter(pauses)

    @staticmethod
    def plain(record: Any) -> dict[str, Any]:
        return plain(record) | {"until": record.until}

    def timed(self, values: dict[str, Any]) -> dict[str, Any]:
        life = next(self.lives)
        return values | {"until": None if life is None else self.clock(self.clock.now + life)}

    def forget_expired(self, rows: Rows) -> None:
        for key in [key for key, row in rows.items() if row["until"] and row["until"] <= self.clock(self.clock.now)]:
            del rows[key]

    def step(self, txn: Any, twin: Twin, name: str, *arguments: Any) -> None:
        *first, last = arguments
        if name in ("put", "insert") or (name == "update" and "age" not in last):
            last = self.timed(last)
        elif name in ("put_many", "insert_many"):
            last = [self.timed(values) for values in last]
        twin.forget_expired = self.forget_expired
        super().step(txn, twin, name, *first, last)

    def check_queries(self, rows: Rows) -> None:
        txn = self.driver.begin()
        everything = self.table.select()
        for query in (everything, *map(everything.using, ("email", "covering", "until"))):
            found = self.driver.rows(query.only("id", "age").iter(txn))
            assert sorted((row["id"], row["age"]) for row in found) == sorted((key, rows[key]["age"]) for key in rows)
            assert self.driver.do(query.count(txn)) == len(rows)
        self.driver.do(txn.rollback())

    def check_stored(self, rows: Rows) -> None:
        seconds, sweeps = next(self.pauses)
        self.clock.now += seconds
        self.forget_expired(rows)
        self.check_queries(rows)
        report = self.driver.do(self.table.check(self.driver.db))
        assert report.is_sound, report
        if sweeps:
            assert self.driver.do(self.table.sweep(self.driver.db, batch=2)).changed == report.rows - len(rows)
            super().check_stored(rows)


@pytest.mark.long
@pytest.mark.parametrize("way", DRIVERS)
@settings(max_examples=18)
@given(
    kind=st.sampled_from([one for one in KINDS if one[0] in EXPIRING]),
    options=OPTIONS,
    transactions=TRANSACTIONS,
    lives=LIVES,
    pauses=PAUSES,
)
def test_a_table_with_expiry_behaves_like_a_dictionary_that_forgets(way, kind, options, transactions, lives, pauses):
    driver = DRIVERS[way]("embedded://:memory:")
    try:
        table = make_table(
            *kind, cls=EXPIRING[kind[0]], expires="until", prefix=b"twin %d/" % next(_numbers), **options
        )
        first = (False, [("put_many", [{"id": 0, "email": "a"}, {"id": 1, "email": "b", "age": 2}])], True)
        ExpiringPlayer(driver, table, lives, pauses).play([first, *transactions])
    finally:
        driver.close()


class Simulated:
    """A client in virtual time whose requests may be lost."""

    db = None

    def __init__(self, world: World, borders: list[bytes], faults: list[Fault]) -> None:
        self._store = Store(world)
        self._store.split(*borders)
        self._node = self._store.node()
        self._node.faults = faults

    def do(self, answer: Any) -> Any:
        async def wait() -> Any:
            return await answer

        return self._store.run(wait(), self._node)

    def begin(self, **options: Any) -> Any:
        return self.do(self._node.begin(**options))

    def rows(self, query: Any) -> list[Any]:
        async def collect() -> list[Any]:
            return [one async for one in query]

        return self.do(collect())  # type: ignore[no-any-return]


FAULTS = st.lists(
    st.builds(
        Fault,
        st.sampled_from(
            ["KvGet", "KvBatchGet", "KvPrewrite", "KvCommit", "KvPessimisticLock", "KvPessimisticRollback"]
        ),
        st.sampled_from(["drop request", "drop answer", "stale"]),
        st.integers(0, 5),
    ),
    max_size=6,
)


@pytest.mark.long
@pytest.mark.parametrize("kind", CLASSES)
@settings(max_examples=15)
@given(options=OPTIONS, transactions=TRANSACTIONS, faults=FAULTS, borders=st.sets(IDS, max_size=2))
def test_a_table_with_lost_requests_behaves_like_a_dictionary(
    kind: str, options: dict[str, Any], transactions: Any, faults: list[Fault], borders: set[int]
) -> None:
    prefix = b"twin %d/" % next(_numbers)
    cuts = [prefix + encode(("user", 0, border)) for border in borders] + [prefix + encode(("user", "email"))]
    with World(1) as world:
        driver = Simulated(world, cuts, faults)
        Player(driver, make_table(kind, prefix=prefix, **options)).play(transactions)


@pytest.mark.process
@pytest.mark.parametrize(
    ("server", "remote_driver", "kind", "codec"),
    [
        ("1", "blocking", "dataclass", "json"),
        ("2", "asyncio", "struct", "msgpack"),
        ("2", "blocking", "protobuf", "protobuf"),
        ("1", "asyncio", "dataclass", "json"),
    ],
    indirect=["server", "remote_driver"],
)
def test_a_table_on_a_server_behaves_like_a_dictionary(remote_driver: Any, kind: str, codec: str) -> None:
    @settings(max_examples=6, suppress_health_check=[HealthCheck.too_slow], deadline=None)
    @given(options=OPTIONS, transactions=TRANSACTIONS)
    def compare(options: dict[str, Any], transactions: Any) -> None:
        play(remote_driver, kind, codec, options, transactions)

    compare()
