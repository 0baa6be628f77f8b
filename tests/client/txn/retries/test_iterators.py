"""A retry never takes an iterator that an earlier attempt has used up for an empty one."""

import collections
import contextlib
import csv
import dataclasses
import functools
import inspect
import io
import itertools
import logging
import mmap
import os
import pkgutil
import re
import sqlite3
import tempfile
import typing
import warnings
from unittest import mock

import pytest

import pytikv
from pytikv import model
from pytikv.model import Table
from pytikv.model.batch import multi_get
from pytikv.model.bulk import load
from pytikv.model.regions import arrow_part, regions
from tests.support.cases import each_pair, each_value
from tests.support.every_call import done, inside, run_now
from tests.support.public_names import COMMAND, is_ours, public_names
from tests.support.retrying import LEVELS, MODES, STORES, STRICTNESS, TWINS, places, play

__all__ = ["places"]

USED_UP = r"its earlier attempt has used up a \w+, so the items would be missing.*make a list of it"
DOUBT = "with the same .* may miss the items"


@dataclasses.dataclass
class Item:
    id: int
    tags: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class Scene:
    """What the calls use. The table has the row with id 0."""

    program: typing.Any
    items: Table
    kv: typing.Any = None
    txn: typing.Any = None

    @property
    def db(self):
        return self.program.db

    @property
    def keys(self):
        return [self.program.prefix + b"a", self.program.prefix + b"b"]

    @property
    def pairs(self):
        return [(key, b"1") for key in self.keys]

    @property
    def ranges(self):
        return [self.keys]


async def scene_of(program):
    items = Table("item", Item, key="id", prefix=program.prefix)
    await done(items.put(program.db, Item(0)))
    return Scene(program, items)


async def arrow_of_a_part(s, given):
    arrow_part(s.db, s.items, (await done(regions(s.db, s.items)))[0], fields=given(["id"]))


async def reflected(s, method, *args, **keywords):
    table = await done(Table.reflect(s.db, "item", prefix=s.program.prefix))
    await done(getattr(table, method)(s.txn, *args, **keywords))


async def refused(kind, call):
    """Make a call that has read its argument when this store refuses it."""
    with contextlib.suppress(kind):
        await done(call())


async def deferred_name(s, names):
    with pytest.raises(pytikv.InvalidArgument) as caught:
        await done(load(s.db, s.items, [], defer_fields=names))
    if "cannot defer 'tags'" not in str(caught.value):
        raise caught.value


BESIDE = pytest.mark.filterwarnings("ignore:.* was given the client inside a transaction")
"""For calls that take only the client. Inside a block, they need `strict=False`."""
ROWS = [Item(1), Item(2)]
CALLS = {
    "Transaction.batch_get keys": lambda s, given: s.txn.batch_get(given(s.keys)),
    "Transaction.batch_put pairs": lambda s, given: s.txn.batch_put(given(s.pairs)),
    "Transaction.batch_delete keys": lambda s, given: s.txn.batch_delete(given(s.keys)),
    "Transaction.lock_keys keys": lambda s, given: s.txn.lock_keys(given(s.keys)),
    "Transaction.batch_get_for_update keys": lambda s, given: s.txn.batch_get_for_update(given(s.keys)),
    "Snapshot.batch_get keys": lambda s, given: s.db.snapshot().batch_get(given(s.keys)),
    "Transaction.batch_scan ranges": lambda s, given: s.txn.batch_scan(given(s.ranges), each_limit=1),
    "Snapshot.batch_scan ranges": lambda s, given: s.db.snapshot().batch_scan(given(s.ranges), each_limit=1),
    "TransactionClient.split keys": lambda s, given: s.db.split(given(s.keys)),
    "TransactionClient.scatter region_ids": lambda s, given: refused(
        pytikv.ServerError, lambda: s.db.scatter(given([10**6]))
    ),
    "RawClient.batch_get keys": lambda s, given: s.kv.batch_get(given(s.keys)),
    "RawClient.batch_get_ttl keys": lambda s, given: s.kv.batch_get_ttl(given(s.keys)),
    "RawClient.batch_put pairs": lambda s, given: s.kv.batch_put(given(s.pairs)),
    "RawClient.batch_delete keys": lambda s, given: s.kv.batch_delete(given(s.keys)),
    "RawClient.batch_scan ranges": lambda s, given: s.kv.batch_scan(given(s.ranges), each_limit=1),
    "RawClient.split keys": lambda s, given: s.kv.split(given(s.keys)),
    "RawClient.coprocessor ranges": lambda s, given: refused(
        (pytikv.ServerError, pytikv.UnsupportedByServer),
        lambda: s.kv.coprocessor("none", "1.0.0", given(s.ranges), b""),
    ),
    "Table.get fields": lambda s, given: s.items.get(s.txn, 0, fields=given(["id"])),
    "Table.get_many keys": lambda s, given: s.items.get_many(s.txn, given([0, 1])),
    "Table.get_many fields": lambda s, given: s.items.get_many(s.txn, [0], fields=given(["id"])),
    "Table.get_many_for_update keys": lambda s, given: s.items.get_many_for_update(s.txn, given([0, 1])),
    "Table.put_many records": lambda s, given: s.items.put_many(s.txn, given(ROWS)),
    "Table.insert_many records": lambda s, given: s.items.insert_many(s.txn, given(ROWS)),
    "Table.delete_many keys": lambda s, given: s.items.delete_many(s.txn, given([0, 1])),
    "Table.update changes": lambda s, given: s.items.update(s.txn, 0, tags=given(["new"])),
    "Table.update_many changes": lambda s, given: s.items.update_many(s.txn, {0: {"tags": given(["new"])}}),
    "Table.upsert by": lambda s, given: s.items.upsert(s.txn, Item(0), by=given(["id"]), update=[]),
    "Table.upsert update": lambda s, given: s.items.upsert(s.txn, Item(0), update=given(["tags"])),
    "Table.upsert_many records": lambda s, given: s.items.upsert_many(s.txn, given(ROWS)),
    "Table.upsert_many by": lambda s, given: s.items.upsert_many(s.txn, ROWS, by=given(["id"]), update=[]),
    "Table.upsert_many update": lambda s, given: s.items.upsert_many(s.txn, ROWS, update=given(["tags"])),
    "Returning.update changes": lambda s, given: s.items.select(id=0).returning().update(s.txn, tags=given(["new"])),
    "Select.update changes": lambda s, given: s.items.select(id=0).update(s.txn, tags=given(["new"])),
    "Column.in_ values": lambda s, given: s.items.select(s.items.c.id.in_(given([0, 1]))).all(s.txn),
    "ReflectedTable.get fields": lambda s, given: reflected(s, "get", 0, fields=given(["id"])),
    "ReflectedTable.get_many keys": lambda s, given: reflected(s, "get_many", given([0])),
    "ReflectedTable.get_many fields": lambda s, given: reflected(s, "get_many", [0], fields=given(["id"])),
    "multi_get wanted": lambda s, given: multi_get(s.txn, {s.items: given([0, 1])}),
    "multi_get fields": lambda s, given: multi_get(s.txn, {s.items: [0]}, fields={s.items: given(["id"])}),
    "arrow_part fields": arrow_of_a_part,
    "load rows": lambda s, given: load(s.db, s.items, given(ROWS)),
    "load drop_columns": lambda s, given: load(s.db, s.items, [], drop_columns=given(["note"])),
    "load reset_fields": lambda s, given: load(s.db, s.items, [], reset_fields=given(["tags"])),
    "load defer_fields": lambda s, given: deferred_name(s, given(["tags"])),
}
"""By the names of a call and a parameter. `given(items)` returns the argument."""

LEFT_OUT = {
    # These refuse an iterator, or do not pass its items to a transaction.
    *("Condition.of_chain terms", "context.from_headers headers"),
    *("Has.of_chain terms", "Field older_stored_names", "Migrations.make drops", "Migrations.make tables"),
    *("Field retired_names", "Record dropped"),
}
_OF_OTHER_JOBS = re.compile(r"pytikv\.(backup|cluster|k8s|logging|metrics|testing|tracing)\b")
_MANY = re.compile(r"\b(Iterable|Iterator|Sequence|Collection|PairsArgument|Tables)\b")


def iterable_parameters():
    """Yield the parameters of public calls that take several items, in the form of `CALLS`."""
    for name in public_names():
        if name.startswith(COMMAND) or _OF_OTHER_JOBS.match(name) or not is_ours(call := pkgutil.resolve_name(name)):
            continue
        for form in (call, *typing.get_overloads(call)):
            for parameter in inspect.signature(form).parameters.values():
                if _MANY.search(str(parameter.annotation)) and "Callable" not in str(parameter.annotation):
                    yield f"{name.partition(':')[2].removeprefix('Async')} {parameter.name}"


def test_every_call_that_takes_an_iterable_is_tested():
    found = set(iterable_parameters())
    assert found - set(CALLS) == LEFT_OUT
    assert len(found) > 35


def generator(items):
    yield from items


def made_once():
    """Return a function that gives the same generator to each attempt, like one from outside the retried function."""
    made = []

    def given(items):
        made.append(generator(items))
        return made[0]

    return given


@TWINS
@pytest.mark.parametrize("call", CALLS)
@BESIDE
def test_a_retry_refuses_a_used_up_generator_and_takes_a_fresh_one(places, call, twin):
    async def script(program):
        scene = await scene_of(program)
        scene.kv = await program.connect(is_raw=True)

        async def work(txn, given):
            scene.txn = txn
            await done(CALLS[call](scene, given))
            await program.lose(txn)

        options = {"pessimistic": "for_update" in call}
        commits = call in ("RawClient.batch_put pairs", "RawClient.batch_delete keys", "load rows")
        with contextlib.nullcontext() if commits else pytest.raises(pytikv.InvalidArgument, match=USED_UP):
            await program.retried(work, made_once(), **options)
        program.attempts = 0
        repeats = pytest.warns(UserWarning, match="repeats") if call == "load rows" else contextlib.nullcontext()
        with repeats:
            await program.retried(work, generator, **options)
        assert program.attempts == 2

    play(script, places["embedded"], twin, strict=not call.startswith("load"))


SOURCES = {
    "generator": generator,
    "iter": iter,
    "map": lambda rows: map(dataclasses.replace, rows),
    "chain": itertools.chain,
}


@each_pair(pytest.mark.parametrize("source", SOURCES), TWINS, STORES, MODES, LEVELS, STRICTNESS)
def test_the_rows_of_an_iterator_are_stored_or_the_call_raises(
    places, source, twin, kind, pessimistic, isolation, strict
):
    async def script(program):
        items, outside = (await scene_of(program)).items, SOURCES[source](ROWS)

        async def work(txn, rows):
            await done(items.insert_many(txn, rows()))
            await program.lose(txn)

        with pytest.raises(pytikv.InvalidArgument, match=USED_UP):
            await program.retried(work, lambda: outside, pessimistic=pessimistic, isolation=isolation)
        assert await done(items.get_many(program.db, [1, 2])) == [None, None]
        program.attempts = 0
        await program.retried(work, lambda: SOURCES[source](ROWS), pessimistic=pessimistic, isolation=isolation)
        assert (program.attempts, await done(items.get_many(program.db, [1, 2]))) == (2, ROWS)

    play(script, places[kind], twin, strict=strict)


NO_ITERATORS = {
    "select": lambda s, ids: s.items.select(id=ids).all(s.txn),
    "comparison": lambda s, ids: s.items.select(s.items.c.tags == ids).all(s.txn),
    "record": lambda s, ids: s.items.put(s.txn, Item(1, ids)),
    "batch": lambda s, ids: s.db.batch().put(s.items, Item(1, ids)),
}


@pytest.mark.parametrize("call", NO_ITERATORS)
def test_conditions_by_keyword_and_records_take_no_iterator_at_all(places, call):
    async def script(program):
        scene = await scene_of(program)
        async with inside(program.db.begin()) as scene.txn:
            with pytest.raises((model.RowError, pytikv.WrongType), match="generator"):
                await done(NO_ITERATORS[call](scene, generator([0])))

    play(script, places["embedded"])


@each_value(TWINS)
def test_an_iterator_that_an_inner_transaction_has_read_is_refused_by_the_outer_retry(places, twin):
    async def script(program):
        keys = generator([program.prefix])

        async def work(txn):
            await done(program.db.run(lambda inner: inner.batch_get(keys)))
            await program.lose(txn)

        with pytest.raises(pytikv.InvalidArgument, match=USED_UP):
            await program.retried(work)

    play(script, places["embedded"], twin)


@each_value(TWINS)
def test_the_rest_of_an_iterator_that_has_failed_is_refused(places, twin):
    def pair(key):
        if key == b"b":
            raise pytikv.Deadlock("met while the item was made")
        return key, b""

    async def script(program):
        pairs = map(pair, [b"a", b"b", b"c"])
        with pytest.raises(pytikv.InvalidArgument, match=USED_UP):
            await program.retried(lambda txn: done(txn.batch_put(pairs)))

    play(script, places["embedded"], twin)


# --- iterators that lose nothing --------------------------------------------------------------------------------------


@each_pair(TWINS, STRICTNESS)
def test_a_cursor_that_each_attempt_executes_again_is_stored(places, twin, strict):
    async def script(program):
        keys = [program.prefix + b"a", program.prefix + b"b"]

        async def copy(txn):
            await done(txn.batch_put(cursor.execute("VALUES (?, x'31'), (?, x'32')", keys)))
            await done(txn.batch_put(cursor.execute("SELECT 1, 2 WHERE 0")))
            await program.lose(txn, times=2)

        await program.retried(copy)
        assert (await program.number(b"a"), await program.number(b"b")) == (1, 2)

    with contextlib.closing(sqlite3.connect(":memory:")) as source:
        cursor = source.cursor()
        play(script, places["embedded"], twin, strict=strict)


@each_pair(TWINS, STRICTNESS)
def test_a_generator_that_was_empty_or_is_still_untouched_is_retried(places, twin, strict):
    async def script(program):
        async def work(txn, empty, late):
            await done(txn.batch_delete(empty))
            await program.lose(txn)
            if program.attempts == 2:
                await done(txn.batch_put(late))

        await program.retried(work, generator([]), generator([(program.prefix + b"a", b"1")]))
        assert await program.number(b"a") == 1

    play(script, places["embedded"], twin, strict=strict)


async def in_an_inner_block(s, rows):
    async with inside(s.db.begin()) as inner:
        await done(inner.batch_put(rows))


COMMITTING = {
    "put_many": lambda s, rows: s.items.put_many(s.db, rows),
    "run": lambda s, rows: s.db.run(s.items.insert_many, rows),
    "load": lambda s, rows: load(s.db, s.items, rows),
    "block": in_an_inner_block,
}


@TWINS
@pytest.mark.parametrize("call", COMMITTING)
@BESIDE
def test_a_generator_whose_items_are_committed_is_retried(places, twin, call):
    async def script(program):
        scene = await scene_of(program)

        async def work(txn, rows):
            await done(COMMITTING[call](scene, rows))
            await program.lose(txn, times=2)

        await program.retried(work, generator(scene.pairs if call == "block" else ROWS))
        assert program.attempts == 3
        if call == "block":
            assert await done(scene.db.snapshot().batch_get(scene.keys)) == dict(scene.pairs)
        else:
            assert await done(scene.items.get_many(scene.db, [1, 2])) == ROWS

    play(script, places["embedded"], twin, strict=call in ("run", "block"))


@TWINS
def test_a_generator_whose_inner_transaction_has_failed_is_refused(places, twin):
    async def script(program):
        items, rows = (await scene_of(program)).items, generator(ROWS)

        async def work(txn):
            async with inside(program.db.begin()) as inner:
                await done(items.put_many(inner, rows))
                await program.lose(inner)

        with pytest.raises(pytikv.InvalidArgument, match=USED_UP):
            await program.retried(work)

    play(script, places["embedded"], twin)


class Inbox:
    """An iterator that gives each item once, and may get more."""

    def __init__(self, items):
        self.items = list(items)

    def __iter__(self):
        return self

    def __next__(self):
        if not self.items:
            raise StopIteration
        return self.items.pop()


def doubt(strict):
    return pytest.raises(pytikv.InvalidArgument, match=DOUBT) if strict else pytest.warns(UserWarning, match=DOUBT)


@each_pair(TWINS, STRICTNESS)
def test_an_iterator_that_gives_a_retry_other_items_is_reported(places, twin, strict):
    async def script(program):
        inbox = Inbox([b"a", b"b"])

        async def work(txn):
            await done(txn.batch_get(inbox))
            inbox.items.append(b"c")
            await program.lose(txn)

        with doubt(strict):
            await program.retried(work)

    play(script, places["embedded"], twin, strict=strict)


# --- iterators that the program reads itself --------------------------------------------------------------------------


def putting_each(program):
    async def work(txn, names):
        for name in await done(names):
            await program.add(txn, name, 1)
        await program.lose(txn, times=2)

    return work


async def async_generator(items):
    for item in items:
        yield item


@pytest.mark.parametrize(
    ("twin", "source"),
    [("blocking", generator), ("asyncio", generator), ("asyncio", async_generator)],
)
def test_run_does_not_retry_with_an_argument_that_is_used_up(places, twin, source):
    async def script(program):
        with pytest.raises(pytikv.InvalidArgument, match=USED_UP) as caught:
            await program.retried(putting_each(program), source([b"a"]))
        assert isinstance(caught.value.__context__, pytikv.WriteConflict)
        assert (program.attempts, await program.number(b"a")) == (1, 0)

    play(script, places["embedded"], twin)


def test_the_arguments_of_a_partial_function_count_too(places):
    async def script(program):
        work = program.function(putting_each(program))
        with pytest.raises(pytikv.InvalidArgument, match=USED_UP):
            program.db.run(functools.partial(lambda txn, names: work(txn, names), names=generator([b"a"])))

    play(script, places["embedded"])


ARGUMENTS = {
    "generator": lambda: generator("abcd"),
    "file": lambda: io.BytesIO(b"a"),
    "iter": lambda: iter("abcd"),
    "range": lambda: iter(range(10**9)),
    "cursor": lambda: type("Cursor", (Inbox,), {"fetchone": None})("abcd"),
}


@each_pair(pytest.mark.parametrize("source", ARGUMENTS), TWINS, STRICTNESS)
def test_an_advanced_argument_is_reported_once_or_refused(places, source, twin, strict):
    async def script(program):
        async def work(txn, given):
            next(given, None)
            await program.lose(txn, times=2)

        with doubt(strict) as caught:
            await program.retried(work, ARGUMENTS[source]())
        assert program.attempts == 1 if strict else (program.attempts, len(caught)) == (3, 1)

    play(script, places["embedded"], twin, strict=strict)


@pytest.mark.parametrize("source", [iter, csv.reader, csv.DictReader, enumerate])
def test_each_call_that_is_retried_with_spent_rows_is_logged(places, source, caplog):
    async def script(program):
        async def work(txn, rows):
            next(rows, None)
            await program.lose(txn)

        for _ in range(2):
            program.attempts = 0
            with doubt(strict=False):
                await program.retried(work, source(["a"]))

    play(script, places["embedded"], strict=False)
    assert sum("may miss the items" in line for line in caplog.messages) == 2


@TWINS
def test_a_generator_of_which_only_the_rest_is_committed_is_refused(places, twin):
    async def script(program):
        scene = await scene_of(program)

        async def work(txn, rows):
            next(rows, None)
            await in_an_inner_block(scene, rows)
            await program.lose(txn)

        with doubt(strict=True):
            await program.retried(work, generator(scene.pairs))

    play(script, places["embedded"], twin)


def after_header(file):
    next(file)
    return file


READERS = {
    "csv": csv.reader,
    "csv with names": csv.DictReader,
    "text": lambda file: file,
    "text after its header": after_header,
    "bytes": lambda file: file.buffer,
    "memory": lambda file: io.StringIO(file.read()),
}


@each_pair(pytest.mark.parametrize("reader", READERS), pytest.mark.parametrize("mode", ["r", "r+"]), TWINS)
def test_an_argument_that_the_failed_attempt_has_read_is_refused(places, tmp_path, reader, mode, twin):
    async def script(program):
        async def work(txn, rows):
            await program.add(txn, b"rows", len(list(rows)))
            await program.lose(txn)

        (tmp_path / "rows").write_text("id\n1\n2\n")
        with (tmp_path / "rows").open(mode) as file, doubt(strict=True):
            await program.retried(work, READERS[reader](file))
        assert await program.number(b"rows") == 0

    play(script, places["embedded"], twin)


def test_a_reader_that_the_failed_attempt_has_not_reached_is_retried(places):
    async def script(program):
        async def work(txn, rows):
            await program.lose(txn)
            await program.add(txn, b"rows", len(list(rows)) if program.attempts == 2 else 0)

        await program.retried(work, after_header(csv.reader(["id", "1", "2"])))
        assert await program.number(b"rows") == 2

    play(script, places["embedded"])


def filled(file):
    file.write(b"a\nb\nc\n")
    file.seek(0)
    return file


def pipe():
    reading, writing = os.pipe()
    with open(writing, "wb") as out:
        out.write(b"a\nb\nc\n")
    return open(reading, "rb")


class Upload:
    """Like the uploads of web frameworks, this is neither a stream nor an iterator."""

    def __init__(self, file):
        self.file = file

    def read(self):
        return self.file.read()

    def __iter__(self):
        return iter(self.file)


ORIGINS = {
    "list": lambda stack: iter("abc"),
    "generator": lambda stack: generator("abc"),
    "csv": lambda stack: csv.reader("abc"),
    "pipe": lambda stack: stack.enter_context(pipe()),
    # The ExitStack closes these files, which ruff cannot see.
    "named file": lambda stack: filled(stack.enter_context(tempfile.NamedTemporaryFile())),  # noqa: SIM115
    "spooled file": lambda stack: filled(stack.enter_context(tempfile.SpooledTemporaryFile(100))),  # noqa: SIM115
    "upload": lambda stack: Upload(filled(stack.enter_context(tempfile.NamedTemporaryFile()))),  # noqa: SIM115
}
WRAPPERS = {
    "none": lambda rows: rows,
    "enumerate": enumerate,
    "map": lambda rows: map(str, rows),
    "filter": lambda rows: filter(None, rows),
    "zip": lambda rows: zip(itertools.count(), rows, strict=False),
    "islice": lambda rows: itertools.islice(rows, 3),
}


@pytest.mark.parametrize("origin", ORIGINS)
def test_a_retry_gets_all_items_of_an_argument_or_is_refused(places, origin):
    async def script(program):
        async def work(txn, rows, taken):
            items = list(itertools.islice(rows, taken if program.attempts == 1 else None))
            await program.lose(txn)
            assert program.attempts == 1 or len(items) == 3

        for outer, inner, taken in itertools.product(WRAPPERS, ["none", "enumerate"], [0, 1, None]):
            program.attempts = 0
            is_opaque = origin == "pipe" or outer == "islice"
            with contextlib.ExitStack() as stack:
                if taken != 0 or is_opaque:
                    stack.enter_context(pytest.raises(pytikv.InvalidArgument, match="make a list of it"))
                rows = WRAPPERS[outer](WRAPPERS[inner](ORIGINS[origin](stack)))
                await program.retried(work, rows, taken)

    play(script, places["embedded"])


def test_an_object_with_read_and_tell_counts_as_a_file(places):
    async def script(program):
        with mmap.mmap(-1, 4) as memory, doubt(strict=True):
            await program.retried(lambda txn, given: given.read() and program.lose(txn), memory)

    play(script, places["embedded"])


@pytest.mark.parametrize(
    "ids",
    [lambda: itertools.count(1), lambda: map("order-{}".format, itertools.count()), lambda: itertools.cycle("ab")],
)
def test_an_endless_source_of_ids_is_retried(places, ids):
    async def script(program):
        await program.retried(lambda txn, given: next(given) and program.lose(txn), ids())
        assert program.attempts == 2

    play(script, places["embedded"])


class Proxy:
    """Like the proxies of Flask, this has every special method, and shows the class of its target."""

    def __init__(self, target):
        self.target = target

    __class__ = property(lambda self: type(self.target))

    def __iter__(self):
        return iter(self.target)

    def __next__(self):
        return next(self.target)


def test_an_argument_that_only_looks_like_an_iterator_is_retried(places):
    async def script(program):
        harmless = [Proxy(Item(1)), Proxy({}), mock.MagicMock(), itertools.repeat(1)]
        await program.retried(lambda txn, *_: program.lose(txn), *harmless)
        for rows in (Proxy(iter("ab")), Proxy(generator("ab")), itertools.repeat(1, 2)):
            program.attempts = 0
            with doubt(strict=True):
                await program.retried(lambda txn, given: next(given) and program.lose(txn), rows)

    play(script, places["embedded"])


@pytest.mark.parametrize("ids", [lambda: Inbox("abcd"), lambda: iter(object, None), lambda: map(str, Inbox("abcd"))])
@STRICTNESS
def test_an_argument_that_is_an_iterator_of_an_unknown_class_is_reported(places, ids, strict):
    async def script(program):
        with doubt(strict):
            await program.retried(lambda txn, given: next(given) and program.lose(txn), ids())
        assert program.attempts == (1 if strict else 2)

    play(script, places["embedded"], strict=strict)


def test_a_file_in_memory_is_neither_copied_nor_moved(places):
    class Report(io.StringIO):
        getvalue = None

    async def script(program):
        with filled(tempfile.SpooledTemporaryFile(100)) as upload:
            await program.retried(lambda txn, *_: program.lose(txn), upload, Report())
            assert (upload.name, upload.read()) == (None, b"a\nb\nc\n")

    play(script, places["embedded"])


@pytest.mark.parametrize(
    ("make", "line"),
    [
        (io.StringIO, "x"),
        (io.BytesIO, b"x"),
        (tempfile.TemporaryFile, b"x"),
        (tempfile.NamedTemporaryFile, b"x"),
        (tempfile.SpooledTemporaryFile, b"x"),
        (functools.partial(tempfile.TemporaryFile, "w+"), "x"),
    ],
)
def test_a_readable_stream_for_output_is_retried(places, make, line):
    async def script(program):
        with make() as log:
            await program.retried(lambda txn, out: out.write(line) and program.lose(txn), log)
            log.seek(0)
            assert log.read() == line * 2

    play(script, places["embedded"])


def test_a_file_for_output_is_no_source(places, tmp_path):
    async def script(program):
        with (tmp_path / "log").open("w") as log, warnings.catch_warnings(action="error"):
            await program.retried(lambda txn, _: program.lose(txn), log)
        assert program.attempts == 2

    play(script, places["embedded"])


@each_value(TWINS)
def test_a_fresh_generator_around_a_used_up_one_is_logged(places, twin, caplog):
    async def script(program):
        names = generator([b"a"])

        async def work(txn):
            await done(txn.batch_put((program.prefix + name, b"1") for name in names))
            await program.lose(txn, times=2)

        await program.retried(work)

    with caplog.at_level(logging.WARNING, "pytikv"):
        play(script, places["embedded"], twin)
    assert ["has passed an empty generator" in line for line in caplog.messages] == [True]


# --- iterables that are no iterators ----------------------------------------------------------------------------------


class Progress:
    """An iterable around other items."""

    def __init__(self, items):
        self.items = items

    def __iter__(self):
        yield from self.items


class Bag(Progress):
    """This has the methods of a collection. Like tqdm, it has no length if its items have none."""

    def __len__(self):
        return len(self.items)

    def __contains__(self, item):
        return item in self.items


@each_pair(pytest.mark.parametrize("wrapper", [Progress, Bag]), TWINS)
def test_an_iterable_around_an_iterator_is_checked_like_that_iterator(places, wrapper, twin):
    async def script(program):
        scene = await scene_of(program)

        async def work(txn, rows):
            await done(scene.items.put_many(txn, rows))
            await program.lose(txn)

        with pytest.raises(pytikv.InvalidArgument, match=USED_UP):
            await program.retried(work, wrapper(generator(ROWS)))
        program.attempts = 0
        await program.retried(work, wrapper(ROWS))
        assert await done(scene.items.get_many(scene.db, [1, 2])) == ROWS

    play(script, places["embedded"], twin)


@pytest.mark.parametrize("wrapper", [Bag, lambda keys: keys, collections.UserList])
def test_a_collection_may_change_between_attempts(places, wrapper):
    async def script(program):
        keys = {b"a", b"b"}

        async def work(txn, given):
            await done(txn.batch_get(given))
            keys.clear()
            await program.lose(txn)

        await program.retried(work, wrapper(keys))
        assert program.attempts == 2

    play(script, places["embedded"])


@TWINS
def test_an_iterable_whose_items_are_committed_is_retried(places, twin):
    async def script(program):
        scene = await scene_of(program)

        async def work(txn, rows):
            await in_an_inner_block(scene, rows)
            await program.lose(txn)

        await program.retried(work, Progress(generator(scene.pairs)))
        assert await done(scene.db.snapshot().batch_get(scene.keys)) == dict(scene.pairs)

    play(script, places["embedded"], twin)


# --- closures ---------------------------------------------------------------------------------------------------------


async def run_with_closure(program, twin, rows, taken):
    """Run a function that takes items from `rows` in its closure, and whose first attempt fails."""

    async def work(txn):
        program.attempts += 1
        list(itertools.islice(rows, taken))
        await program.lose(txn)

    def blocking_work(txn):
        # This puts the variable into the closure.
        assert rows is not None
        run_now(work(txn))

    await done(program.db.run(blocking_work if twin == "blocking" else work))


def finished():
    rows = generator("ab")
    list(rows)
    return rows


def begun_text_file():
    """A text file refuses `tell` in the middle of an iteration."""
    lines = io.TextIOWrapper(io.BytesIO(b"a\nb\nc\n"), encoding="ascii")
    next(lines)
    return lines


class Response(io.BufferedIOBase):
    """A binary stream without an offset, like the response of `urlopen`."""

    def readable(self):
        return True


LOSING_ITEMS = {
    "text file that is read in chunks": (begun_text_file, 1),
    "file": (lambda: io.StringIO("a\nb\n"), 1),
    "csv": (lambda: csv.reader("ab"), 1),
    "csv with names": (lambda: csv.DictReader("abc"), 1),
    "list": (lambda: iter([1, 2]), 1),
    "deque": (lambda: iter(collections.deque("ab")), 1),
    "enumerate": (lambda: enumerate("ab"), 1),
    "generator": (lambda: generator("ab"), None),
    "map of a generator": (lambda: map(str, generator("ab")), None),
}
KEEPING_ITEMS = {
    "untouched file": (lambda: io.StringIO("a\n"), 0),
    "file for output": (io.StringIO, 0),
    "response": (Response, 0),
    "untouched list": (lambda: iter([1]), 0),
    "generator of ids": (lambda: generator(itertools.count()), 1),
    "generator that had finished before": (finished, None),
    "counter": (itertools.count, 1),
    "function": (lambda: iter(object, None), 1),
    "cursor": (lambda: Inbox("ab"), None),
}


@each_pair(pytest.mark.parametrize("source", LOSING_ITEMS), TWINS, STRICTNESS)
def test_a_source_in_the_closure_that_has_lost_items_is_reported(places, source, twin, strict):
    async def script(program):
        make, taken = LOSING_ITEMS[source]
        with doubt(strict):
            await run_with_closure(program, twin, make(), taken)
        assert program.attempts == (1 if strict else 2)

    play(script, places["embedded"], twin, strict=strict)


@each_value(pytest.mark.parametrize("source", KEEPING_ITEMS), TWINS)
def test_other_iterators_in_the_closure_are_retried(places, source, twin):
    async def script(program):
        make, taken = KEEPING_ITEMS[source]
        await run_with_closure(program, twin, make(), taken)
        assert program.attempts == 2

    play(script, places["embedded"], twin)


def with_default(work, lines):
    return lambda txn, lines=lines: work(lines)


def with_keyword_default(work, lines):
    return lambda txn, *, lines=lines: work(lines)


def behind_a_decorator(work, lines):
    inner = with_default(work, lines)
    return functools.wraps(inner)(lambda *args: inner(*args))


def in_a_closure_behind_two_decorators(work, lines):
    return Timing()(Timing()(lambda txn: work(lines)))


def in_a_partial_behind_a_decorator(work, lines):
    return Timing()(functools.partial(lambda txn, lines: work(lines), lines=lines))


def behind_a_decorator_that_is_an_object(work, lines):
    return functools.lru_cache(lambda txn: work(lines))


class Timing(contextlib.ContextDecorator, contextlib.nullcontext):
    pass


@pytest.mark.parametrize(
    "bind",
    [
        with_default,
        with_keyword_default,
        behind_a_decorator,
        in_a_closure_behind_two_decorators,
        in_a_partial_behind_a_decorator,
        behind_a_decorator_that_is_an_object,
    ],
)
def test_a_file_is_noticed_however_the_function_keeps_it(places, bind):
    def work(lines):
        if list(lines):
            raise pytikv.TransactionAborted("the first attempt fails")

    async def script(program):
        with pytest.raises(pytikv.InvalidArgument, match=DOUBT):
            program.db.run(bind(work, io.StringIO("a\nb\n")))

    play(script, places["embedded"], "blocking")


class Loader:
    """Aborts its first attempt. The default of `lines` is a partly read file, which would prevent a retry."""

    attempts = 0

    def load(self, txn, lines=begun_text_file()):  # noqa: B008 (the open file as a default is what is tested)
        self.attempts += 1
        if self.attempts == 1:
            raise pytikv.TransactionAborted("the first attempt fails")

    __call__ = load

    def __getattr__(self, name):
        return self


@pytest.mark.parametrize(
    "function_of", [lambda loader: loader.load, lambda loader: Timing()(loader.load), lambda loader: loader]
)
def test_a_default_that_an_argument_replaces_does_not_count(places, function_of):
    async def script(program):
        loader = Loader()
        program.db.run(function_of(loader), ["a"])
        assert loader.attempts == 2

    play(script, places["embedded"], "blocking")


def test_a_default_that_a_keyword_of_a_partial_replaces_does_not_count(places):
    async def script(program):
        loader = Loader()
        program.db.run(functools.partial(Timing()(loader.load), lines=["a"]))
        assert loader.attempts == 2

    play(script, places["embedded"], "blocking")


def test_the_annotations_of_a_function_are_never_evaluated(places):
    ids = itertools.count()

    def number(txn, step: typing.Annotated[int, f"at most {1 / 0}"], ids=ids):
        return next(ids) + step

    async def script(program):
        assert program.db.run(number, 3) == 3

    play(script, places["embedded"], "blocking")


def test_the_refusal_of_a_file_says_where_to_open_it(places):
    async def script(program):
        with pytest.raises(pytikv.InvalidArgument, match="open the file inside the function"):
            await run_with_closure(program, "blocking", io.BytesIO(b"a\n"), 1)

    play(script, places["embedded"], "blocking")


def test_a_closure_may_have_a_variable_without_a_value(places):
    async def script(program):
        def work(txn):
            nonlocal result
            result = 1

        result: int
        program.db.run(work)
        assert result == 1

    play(script, places["embedded"])
