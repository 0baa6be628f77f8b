"""The stores of tests. `conftest.py` makes these fixtures available everywhere.

A test that takes its store from here also runs on real TiKV, in `make test-tikv`:

| kind | in `make test` | on real TiKV |
|---|---|---|
| `embedded`, `served v2` | in memory, or a server in a thread | a new keyspace |
| `embedded v1`, `served v1` | the same with API v1 | a wiped cluster |
| `embedded v1ttl`, `served v1ttl` | the same with TTL | a wiped cluster with TTL |
"""

import contextlib
import dataclasses
import uuid
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

import pytikv
from pytikv.client.connections.rpcs import KV_PREWRITE
from pytikv.client.txn.backend.key_batches import for_each_batch
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.testing.real_stores import RealStores
from tests.support.serving import Serving
from tests.support.waiting import until

EMBEDDED = pytest.mark.own_server("the embedded store; another case of this test uses a server")
_EMBEDDED_QUERIES = {"1": "?api_version=1", "1ttl": "?api_version=1&ttl=on", "2": ""}


@dataclasses.dataclass
class Place:
    """A store: its URL, and options for clients. `server` is None unless it runs in a thread of this process."""

    url: str
    options: dict[str, Any]
    server: Serving | None = None
    neighbour: Callable[[], str] | None = None

    @property
    def has_regions(self) -> bool:
        return not self.url.startswith("embedded:")

    @property
    def is_real(self) -> bool:
        return self.has_regions and self.server is None

    def connect(self, **options: Any) -> pytikv.TransactionClient:
        return pytikv.TransactionClient.connect(self.url, **(self.options | options))

    def connect_raw(self, **options: Any) -> pytikv.RawClient:
        return pytikv.RawClient.connect(self.url, **(self.options | options))

    def other_keyspace(self, name: str) -> str:
        """Create another keyspace beside this one, and return its URL. On real TiKV the name differs."""
        if self.neighbour is not None:
            return self.neighbour()
        if self.server is not None:
            self.server.server.pd.create_keyspace(name)
            return f"{self.url}/{name}"
        return f"{self.url}?keyspace={name}"

    def split(self, *keys: bytes) -> None:
        """Split regions at transactional keys. The test's clients do not learn of it."""
        with self.connect() as other:
            other.split(keys)
        # Real PD learns of a split a moment after the store has made it.
        if self.is_real:
            until(lambda: self._borders() >= set(keys), 60)

    def _borders(self) -> set[bytes]:
        with self.connect() as fresh:
            return {part.start_key for part in fresh.region_ranges()}


NewPlace = Callable[..., Place]


@contextlib.contextmanager
def _opened(
    real: RealStores | None,
    kind: str = "embedded",
    *,
    stores: int = 1,
    unsplit: bool = False,
    any_safe_point: bool = False,
    **server_options: Any,
) -> Iterator[Place]:
    where, _, version = kind.partition(" v")
    assert where in ("embedded", "served"), kind
    mode = version or "2"
    options = {"api_version": int(mode[0])}
    if real is not None:
        with contextlib.ExitStack() as stack:

            def new_url() -> str:
                return stack.enter_context(
                    real.empty(mode, stores=stores, unsplit=unsplit, any_safe_point=any_safe_point)
                )

            yield Place(new_url(), options, neighbour=new_url)
    elif where == "served":
        with Serving(mode, **server_options) as server:
            yield Place(server.url, options, server)
    else:
        url = f"embedded://:memory:{uuid.uuid4().hex}{_EMBEDDED_QUERIES[mode]}"
        # A store in memory ends with its last client.
        with pytikv.RawClient.connect(url):
            yield Place(url, {})


def _places(_real_stores: RealStores | None) -> Iterator[NewPlace]:
    """`new_place(kind="embedded")` returns an empty store.

    `stores`, `unsplit` and `any_safe_point` apply to real TiKV; see `RealStores.empty`. Other keywords apply to our own
    server.
    """
    with contextlib.ExitStack() as stack:
        yield lambda *kind, **options: stack.enter_context(_opened(_real_stores, *kind, **options))


new_place = pytest.fixture(_places, name="new_place")
new_module_place = pytest.fixture(_places, name="new_module_place", scope="module")


@pytest.fixture(scope="session")
def real_binaries(_real_stores: RealStores | None) -> str | None:
    """The argument `binaries` for a test that starts its own `LocalCluster`."""
    return None if _real_stores is None else _real_stores.binaries


@pytest.fixture
def db(new_place: NewPlace) -> Iterator[pytikv.TransactionClient]:
    """A blocking client of an empty store."""
    with new_place().connect() as client:
        yield client


@pytest.fixture(params=[pytest.param("embedded", marks=EMBEDDED), "served v1", "served v2"])
def place(request: pytest.FixtureRequest, new_place: NewPlace, monkeypatch: pytest.MonkeyPatch) -> Place:
    """A store of each kind. Garbage collection does not wait for other readers here; `test_gc` tests that."""
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    return new_place(request.param, unsplit=True)


@pytest.fixture(scope="session")
def leave_locks() -> Callable[..., int]:
    return _leave_locks


def _leave_locks(db: pytikv.TransactionClient, keys: list[bytes], *, start_ts: int | None = None) -> int:
    """Prewrite keys, like a client that crashes before its commit. Return the start_ts."""
    backend = db._core._backend
    ts = start_ts or db.current_timestamp()
    wire = [backend.codec.encode_key(key) for key in keys]

    async def prewrite(region: Any, part: Sequence[bytes], call: Any) -> None:
        request = kvrpcpb.PrewriteRequest(
            mutations=[kvrpcpb.Mutation(op=kvrpcpb.Put, key=key, value=b"left") for key in part],
            primary_lock=wire[0],
            start_version=ts,
            lock_ttl=60_000,
            txn_size=len(keys),
            min_commit_ts=ts + 1,
        )
        response = await backend.send(KV_PREWRITE, region, request, call)
        assert not response.errors

    db._rt.run(for_each_batch(backend, wire, backend.call(), prewrite))
    return ts
