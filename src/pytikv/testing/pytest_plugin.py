"""Pytest fixtures of pytikv. Pytest finds the plugin automatically; it imports nothing until a fixture is used.

* `tikv`, `tikv_db`: a `RawClient` and a `TransactionClient`, each on a new embedded store in memory for every test.
* `async_tikv`, `async_tikv_db`: the same for asyncio. A client belongs to the event loop that opens it, so open it in
  the test: `async with async_tikv_db as db`.
* `tikv_server`: a development server in its own process, with `.url`, `.client(**options)` and `.restart()`. There is
  one per session, and tests share its data: use separate keys, or call `.clear()`.
* `clean_tikv_server`: the same server, emptied before the test.
* `tikv_cluster`, `async_tikv_cluster`: a cluster of PD and three stores as processes, one per session. Tests can kill
  and pause its servers. The cluster is healed before each test. Tests share its data, so use separate keys.
* `pytikv_leak_guard`: fails a test that leaves behind a thread, a socket or an unfinished asyncio task. Use it in an
  autouse fixture in your conftest.

The ini option `pytikv_api_version` (`1`, `1ttl` or `2`) sets the API version of all these stores. Without the option,
the embedded stores have version 2, and the server and the cluster version 1.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from pytikv import AsyncRawClient, AsyncTransactionClient, RawClient, TransactionClient
    from pytikv.cluster import AsyncLocalCluster, LocalCluster
    from pytikv.testing.server import ServerProcess


_MEMORY = "embedded://:memory:"
_OPTION = "pytikv_api_version"
_EMBEDDED_OPTIONS = {"": "", "1": "?api_version=1", "1ttl": "?api_version=1&ttl=true", "2": "?api_version=2"}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the ini option."""
    parser.addini(_OPTION, "API version of the stores in pytikv's fixtures: 1, 1ttl or 2", default="")


def _api_version(config: pytest.Config) -> str:
    """Return the configured API version, or an empty string."""
    version = str(config.getini(_OPTION))
    if version not in _EMBEDDED_OPTIONS:
        raise pytest.UsageError(f"{_OPTION} must be 1, 1ttl or 2, not {version!r}")
    return version


def _memory(config: pytest.Config) -> str:
    return _MEMORY + _EMBEDDED_OPTIONS[_api_version(config)]


@pytest.fixture
def tikv(pytestconfig: pytest.Config) -> Iterator[RawClient]:
    """A raw client on a new store in memory."""
    import pytikv

    with pytikv.RawClient.connect(_memory(pytestconfig)) as client:
        yield client


@pytest.fixture
def tikv_db(pytestconfig: pytest.Config) -> Iterator[TransactionClient]:
    """A transactional client on a new store in memory."""
    import pytikv

    with pytikv.TransactionClient.connect(_memory(pytestconfig)) as client:
        yield client


@pytest.fixture
def async_tikv(pytestconfig: pytest.Config) -> AbstractAsyncContextManager[AsyncRawClient]:
    """A raw client for asyncio on a new store in memory. Open it with `async with`."""

    @asynccontextmanager
    async def opened() -> AsyncIterator[AsyncRawClient]:
        import pytikv

        async with pytikv.AsyncRawClient.connect(_memory(pytestconfig)) as client:
            yield client

    return opened()


@pytest.fixture
def async_tikv_db(pytestconfig: pytest.Config) -> AbstractAsyncContextManager[AsyncTransactionClient]:
    """A transactional client for asyncio on a new store in memory. Open it with `async with`."""

    @asynccontextmanager
    async def opened() -> AsyncIterator[AsyncTransactionClient]:
        import pytikv

        async with pytikv.AsyncTransactionClient.connect(_memory(pytestconfig)) as client:
            yield client

    return opened()


@pytest.fixture(scope="session")
def tikv_server(pytestconfig: pytest.Config) -> Iterator[ServerProcess]:
    """A development server in its own process, shared by the session."""
    from pytikv.testing.server import ServerProcess

    # With TiKV's interval, an ordered watch would wait up to a second for each change.
    with ServerProcess(None, "--cdc-min-ts-interval", "0.05", api_version=_api_version(pytestconfig) or "1") as server:
        yield server


@pytest.fixture
def clean_tikv_server(tikv_server: ServerProcess) -> ServerProcess:
    """The session's development server, emptied."""
    tikv_server.clear()
    return tikv_server


@pytest.fixture(scope="session")
def _session_cluster(pytestconfig: pytest.Config) -> Iterator[LocalCluster]:
    from pytikv.cluster import LocalCluster

    with LocalCluster(api_version=_api_version(pytestconfig) or None) as cluster:
        yield cluster


@pytest.fixture
def tikv_cluster(_session_cluster: LocalCluster) -> LocalCluster:
    """A healthy cluster of three stores, shared by the session."""
    _session_cluster.heal()
    return _session_cluster


@pytest.fixture
def async_tikv_cluster(tikv_cluster: LocalCluster) -> AsyncLocalCluster:
    """The session's cluster for asyncio. It is already running and needs no `async with`."""
    from pytikv.cluster import AsyncLocalCluster

    return AsyncLocalCluster.of(tikv_cluster)


@pytest.fixture
def pytikv_leak_guard() -> Iterator[None]:
    """Fails a test that leaves behind threads, sockets or unfinished tasks."""
    from pytikv.testing.leaks import LeakGuard

    guard = LeakGuard()
    yield
    leaks = guard.finish()
    if leaks:
        pytest.fail("the test left behind: " + "; ".join(leaks), pytrace=False)
