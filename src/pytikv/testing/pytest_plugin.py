"""Pytest fixtures of pytikv. Pytest finds the plugin automatically; it imports nothing until a fixture is used.

* `tikv`, `tikv_db`: a `RawClient` and a `TransactionClient`, each on a new embedded store in memory for every test.
* `async_tikv`, `async_tikv_db`: the same for asyncio. A client belongs to the event loop that opens it, so open it in
  the test: `async with async_tikv_db as db`.
* `tikv_server`: a development server in its own process, with `.url`, `.client(**options)` and `.restart()`. There is
  one per session, and tests share its data: use separate keys, or call `.clear()`.
* `clean_tikv_server`: the same server, running and emptied before the test.
* `tikv_cluster`, `async_tikv_cluster`: a cluster of PD and three stores as processes, one per session. Tests can kill
  and pause its servers. The cluster is healed before each test. Tests share its data, so use separate keys.
* `pytikv_leak_guard`: fails a test that leaves behind a thread, a socket or an unfinished asyncio task. To guard
  all tests, request it in an autouse fixture in your conftest.

The ini option `pytikv_api_version` (`1`, `1ttl` or `2`) sets the API version of all these stores. Without the option,
the embedded stores have version 2, and the server and the cluster version 1.

The clients have the default options, and read the environment like any other client. The ini option `pytikv_strict`
sets their option `strict`, and takes precedence over `PYTIKV_STRICT`.

With the ini option `pytikv_migrations = shop/migrations`, the stores of `tikv_db`, `async_tikv_db` and
`clean_tikv_server` have the tables of that folder. Override the fixture of the same name to choose other folders.

With `--pytikv-binaries=DIR`, or the ini option `pytikv_binaries`, all these stores are real PD and TiKV.
"""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

import pytikv

if TYPE_CHECKING:
    from pytikv import AsyncRawClient, AsyncTransactionClient, RawClient, TransactionClient
    from pytikv.cluster import AsyncLocalCluster, LocalCluster
    from pytikv.model import Migrations
    from pytikv.testing.real_stores import RealServer, RealStores
    from pytikv.testing.server import ServerProcess


_MEMORY = "embedded://:memory:"
_NUMBERS = itertools.count(1)
_OPTION = "pytikv_api_version"
_BINARIES = "pytikv_binaries"
_STRICT = "pytikv_strict"
_MIGRATIONS = "pytikv_migrations"
_EMBEDDED_OPTIONS = {"": "", "1": "?api_version=1", "1ttl": "?api_version=1&ttl=true", "2": "?api_version=2"}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the options."""
    parser.addini(_OPTION, "API version of the stores in pytikv's fixtures: 1, 1ttl or 2", default="")
    strict = "the option strict of the clients in pytikv's fixtures (default: PYTIKV_STRICT, or true)"
    parser.addini(_STRICT, strict, type="bool", default=None)
    parser.addini(_MIGRATIONS, "folders of migrations that pytikv's fixtures apply", type="paths", default=[])
    meaning = "folder with pd-server and tikv-server: the stores in pytikv's fixtures are then real PD and TiKV"
    parser.addini(_BINARIES, meaning, default="")
    parser.getgroup("pytikv").addoption("--pytikv-binaries", metavar="DIR", help=meaning)


def pytest_configure(config: pytest.Config) -> None:
    """End the run at once if the real servers are missing, so that no test passes on another store."""
    binaries = _binaries(config)
    if binaries is None:
        return
    from pytikv.cluster.binaries import find_binaries
    from pytikv.cluster.errors import ClusterError

    try:
        find_binaries(binaries)
    except ClusterError as error:
        raise pytest.UsageError(f"--pytikv-binaries: {error}") from None


def _binaries(config: pytest.Config) -> str | None:
    """Return the folder of the real servers, or None. A path in the configuration file is relative to that file."""
    given = config.getoption(_BINARIES)
    if given == "":
        raise pytest.UsageError("--pytikv-binaries is empty; name the folder of pd-server and tikv-server")
    if given is not None:
        return str(config.invocation_params.dir / Path(given).expanduser())
    configured = config.getini(_BINARIES)
    base = config.rootpath if config.inipath is None else config.inipath.parent
    return str(base / Path(configured).expanduser()) if configured else None


def _api_version(config: pytest.Config) -> str:
    """Return the configured API version, or an empty string."""
    version = str(config.getini(_OPTION))
    if version not in _EMBEDDED_OPTIONS:
        raise pytest.UsageError(f"{_OPTION} must be 1, 1ttl or 2, not {version!r}")
    return version


def _client_options(config: pytest.Config) -> dict[str, Any]:
    """Return the options of the clients. Without the setting, the environment or the default applies."""
    strict = config.getini(_STRICT)
    return {} if strict is None else {"strict": strict}


@pytest.fixture(scope="session")
def _real_stores(pytestconfig: pytest.Config) -> Iterator[RealStores | None]:
    """The clusters of real PD and TiKV, or None without `--pytikv-binaries`."""
    binaries = _binaries(pytestconfig)
    if binaries is None:
        yield None
        return
    from pytikv.testing.real_stores import RealStores

    with closing(RealStores(binaries)) as stores:
        yield stores


@pytest.fixture
def _new_url(request: pytest.FixtureRequest, _real_stores: RealStores | None) -> Iterator[Callable[[], str]]:
    """A function that returns the URL of an empty store for this test."""
    # The guard must end after the clients, whatever the order of the test's arguments.
    if "pytikv_leak_guard" in request.fixturenames:
        request.getfixturevalue("pytikv_leak_guard")
    version = _api_version(request.config)
    if _real_stores is None:
        # With a name, the test can open further clients of the store, as it can with real servers.
        yield lambda: f"{_MEMORY}pytest{next(_NUMBERS)}{_EMBEDDED_OPTIONS[version]}"
        return
    with ExitStack() as stack:
        yield lambda: stack.enter_context(_real_stores.empty(version or "2"))


@pytest.fixture
def tikv(_new_url: Callable[[], str], pytestconfig: pytest.Config) -> Iterator[RawClient]:
    """A raw client on an empty store."""
    with pytikv.RawClient.connect(_new_url(), **_client_options(pytestconfig)) as client:
        yield client


@pytest.fixture
def pytikv_migrations(pytestconfig: pytest.Config) -> list[Path]:
    """The folders of migrations that the transactional fixtures apply, in this order."""
    return list(pytestconfig.getini(_MIGRATIONS))


@pytest.fixture
def _pytikv_folders(pytikv_migrations: list[Path] | Path | str) -> list[Migrations]:
    if not pytikv_migrations:
        return []
    from pytikv.model import Migrations

    folders = [pytikv_migrations] if isinstance(pytikv_migrations, (str, Path)) else pytikv_migrations
    return list(map(Migrations, folders))


@pytest.fixture
def tikv_db(
    _new_url: Callable[[], str], pytestconfig: pytest.Config, _pytikv_folders: list[Migrations]
) -> Iterator[TransactionClient]:
    """A transactional client on an empty store."""
    with pytikv.TransactionClient.connect(_new_url(), **_client_options(pytestconfig)) as client:
        for folder in _pytikv_folders:
            folder.apply(client)
        yield client


@asynccontextmanager
async def _opened(
    client_type: Any, url: str, config: pytest.Config, migrations: Sequence[Migrations] = ()
) -> AsyncIterator[Any]:
    async with client_type.connect(url, **_client_options(config)) as client:
        for folder in migrations:
            await folder.apply(client)
        yield client


@pytest.fixture
def async_tikv(_new_url: Callable[[], str], pytestconfig: pytest.Config) -> AbstractAsyncContextManager[AsyncRawClient]:
    """A raw client for asyncio on an empty store. Open it with `async with`."""
    return _opened(pytikv.AsyncRawClient, _new_url(), pytestconfig)


@pytest.fixture
def async_tikv_db(
    _new_url: Callable[[], str], pytestconfig: pytest.Config, _pytikv_folders: list[Migrations]
) -> AbstractAsyncContextManager[AsyncTransactionClient]:
    """A transactional client for asyncio on an empty store. Open it with `async with`."""
    return _opened(pytikv.AsyncTransactionClient, _new_url(), pytestconfig, _pytikv_folders)


@pytest.fixture(scope="session")
def tikv_server(pytestconfig: pytest.Config, _real_stores: RealStores | None) -> Iterator[ServerProcess | RealServer]:
    """A development server in its own process, shared by the session."""
    version = _api_version(pytestconfig) or "1"
    if _real_stores is not None:
        from pytikv.testing.real_stores import RealServer, real_cluster

        with real_cluster(_real_stores.binaries, version, stores=1) as cluster:
            yield RealServer(cluster)
        return
    from pytikv.testing.server import ServerProcess

    # With TiKV's interval, an ordered watch would wait up to a second for each change.
    with ServerProcess(None, "--cdc-min-ts-interval", "0.05", api_version=version) as server:
        yield server


@pytest.fixture
def clean_tikv_server(
    tikv_server: ServerProcess | RealServer, pytestconfig: pytest.Config, _pytikv_folders: list[Migrations]
) -> ServerProcess | RealServer:
    """The session's development server, emptied. It runs, even if an earlier test has paused or killed it."""
    tikv_server.heal()
    tikv_server.clear()
    for folder in _pytikv_folders:
        with pytikv.TransactionClient.connect(tikv_server.url, **_client_options(pytestconfig)) as client:
            folder.apply(client)
    return tikv_server


@pytest.fixture(scope="session")
def _session_cluster(pytestconfig: pytest.Config, _real_stores: RealStores | None) -> Iterator[LocalCluster]:
    from pytikv.cluster import LocalCluster

    binaries = None if _real_stores is None else _real_stores.binaries
    with LocalCluster(api_version=_api_version(pytestconfig) or None, binaries=binaries) as cluster:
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
