"""Iterables that go into calls, and the iterators that scans return."""

import asyncio
import contextlib
import inspect
import weakref

import pytest

import pytikv
from tests.support.every_call import done

pytestmark = [pytest.mark.python_version, pytest.mark.protobuf_runtime]

MEMORY = "embedded://:memory:"
PAIRS = [(b"k%d" % number, b"v") for number in range(6)]
BLOCKING = (pytikv.RawClient, pytikv.TransactionClient, pytikv.Transaction, pytikv.Snapshot)
ITEMS = {"keys": b"k", "pairs": (b"k", b"v"), "ranges": (b"a", b"z"), "region_ids": 1}
OTHER_ARGUMENTS = {"batch_scan": {"each_limit": 1}, "coprocessor": {"name": "n", "version": "1", "data": b""}}
TAKERS = [
    (kind, name, parameter.name)
    for kind in BLOCKING
    for name, method in inspect.getmembers(kind, inspect.isfunction)
    for parameter in inspect.signature(method).parameters.values()
    if not name.startswith("_") and any(word in str(parameter.annotation) for word in ("Iterable[", "PairsArgument"))
]


@pytest.mark.parametrize("is_iterator", [True, False])
@pytest.mark.parametrize(("kind", "name", "parameter"), TAKERS)
def test_an_iterable_may_use_the_client_of_its_call(kind, name, parameter, is_iterator):
    made = []

    class Items:
        def __iter__(self):
            made.append(client.region_ranges())
            yield ITEMS[parameter]

    with contextlib.ExitStack() as stack:
        client = stack.enter_context((kind if kind is pytikv.RawClient else pytikv.TransactionClient).connect(MEMORY))
        owners = {
            pytikv.Transaction: lambda: stack.enter_context(client.begin(pessimistic=True)),
            pytikv.Snapshot: lambda: client.snapshot(),
        }
        call = getattr(owners.get(kind, lambda: client)(), name)
        with contextlib.suppress(pytikv.UnsupportedByServer):
            call(**{parameter: iter(Items()) if is_iterator else Items()}, **OTHER_ARGUMENTS.get(name, {}))
    assert len(made) == 1


@pytest.fixture(params=["blocking", "asyncio"])
def twin(request):
    return request.param


@contextlib.asynccontextmanager
async def filled(twin, kind):
    """Yield a client or a transaction whose store contains `PAIRS`."""
    name = ("Async" if twin == "asyncio" else "") + ("RawClient" if kind == "raw" else "TransactionClient")
    client = await done(getattr(pytikv, name).connect(MEMORY))
    try:
        if kind == "raw":
            await done(client.batch_put(PAIRS))
            yield client
        else:
            await done(client.run(lambda txn: txn.batch_put(PAIRS)))
            txn = await done(client.begin())
            yield txn
            await done(txn.rollback())
    finally:
        await done(client.close())


async def step(scan):
    return await anext(scan, None) if hasattr(scan, "__anext__") else next(scan, None)


@pytest.mark.parametrize("kind", ["raw", "txn"])
@pytest.mark.parametrize("taken", [0, 2])
def test_a_scan_that_has_raised_never_ends_normally(twin, kind, taken):
    async def main():
        async with filled(twin, kind) as source:
            scan = source.scan(batch_size=2)
            assert [await step(scan) for _ in range(taken)] == PAIRS[:taken]
            with pytest.raises(pytikv.DeadlineExceeded), pytikv.deadline(0):
                await step(scan)
            for _ in range(2):
                with pytest.raises(pytikv.InvalidArgument, match="new scan"):
                    await step(scan)

    asyncio.run(main())


@pytest.mark.parametrize("taken", [0, 1, len(PAIRS) + 1])
def test_a_scan_has_the_methods_of_a_generator(twin, taken):
    def method(scan, name):
        return getattr(scan, f"a{name}" if twin == "asyncio" else name)

    async def main():
        async with filled(twin, "raw") as source:
            scan = source.scan(batch_size=2)
            assert [await step(scan) for _ in range(taken)] == [*PAIRS, None][:taken]
            await done(method(scan, "close")())
            assert [await step(scan), await step(scan)] == [None, None]
            scan = source.scan()
            assert await done(method(scan, "send")(None)) == PAIRS[0]
            with pytest.raises(KeyError):
                await done(method(scan, "throw")(KeyError()))
            scan = source.scan()
            await step(scan)
            reference = weakref.ref(scan)
            del scan
            assert reference() is None

    asyncio.run(main())
