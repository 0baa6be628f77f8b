"""PD's HTTP API: finds the endpoint for a request.

Paths, fields, formats, texts and statuses are those of a real PD with a fresh cluster. Values that PD computes for
scheduling have their neutral defaults. Unknown paths return 404, and known paths with another method 405. The same port
also serves ``/metrics``, and at ``/`` a list of the endpoints, which a real PD does not have. HEAD works like GET.

Each module here has a table with its GET endpoints and a table with its changes, by path; ``{}`` stands for any
segment. Changes write to disk, so they run in another thread, and so do reads of regions and stores. Commands to the
coordinator run in the event loop. Source: PD server/api/router.go.
"""

import dataclasses
import functools
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, Final

from pytikv.rt.interface import Runtime
from pytikv.server.http import HttpRequest, HttpResponse, json_response, text_response
from pytikv.server.metrics.counters import PdMetrics
from pytikv.server.metrics.exposition import metrics_page
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.http.call import Call, Page, PageError
from pytikv.server.pd.http.cluster import CLUSTER_CHANGES, CLUSTER_PAGES, RESOLVED_PAGES, health
from pytikv.server.pd.http.config import CONFIG_CHANGES, CONFIG_PAGES
from pytikv.server.pd.http.keyspaces import KEYSPACE_CHANGES, KEYSPACE_PAGES, v2_json
from pytikv.server.pd.http.metrics import pd_families
from pytikv.server.pd.http.operators import OPERATOR_COMMANDS, OPERATOR_PAGES
from pytikv.server.pd.http.regions import HOTSPOT_PAGES, REGION_PAGES
from pytikv.server.pd.http.schedulers import SCHEDULER_CHANGES, SCHEDULER_PAGES
from pytikv.server.pd.http.stores import STORE_CHANGES, STORE_PAGES
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.settings import Settings

_Path = tuple[bytes | None, ...]


@dataclasses.dataclass(frozen=True, slots=True)
class _Route:
    """What handles a path with one method. `form` turns a result into a response."""

    page: Page
    form: Callable[[Any, int], HttpResponse] = json_response
    writes: bool = False
    needs_store: bool = False


def _path(prefix: str, path: str) -> _Path:
    return tuple(None if part == "{}" else part.encode() for part in f"{prefix}{path}".split("/") if part)


def _routes() -> dict[_Path, dict[str, _Route]]:
    """Return the routes by path and method."""
    found: dict[_Path, dict[str, _Route]] = {}

    def add(prefix: str, pages: Mapping[str, Page], changes: Mapping[tuple[str, str], Page], **options: Any) -> None:
        for path, page in pages.items():
            found.setdefault(_path(prefix, path), {})["GET"] = _Route(page, **options)
        for (method, path), page in changes.items():
            found.setdefault(_path(prefix, path), {})[method] = _Route(page, **{"writes": True, **options})

    v1 = "pd/api/v1/"
    add(v1, REGION_PAGES, {}, needs_store=True)
    add(v1, RESOLVED_PAGES, {}, needs_store=True)
    add(v1, STORE_PAGES, STORE_CHANGES, needs_store=True)
    add(v1, CLUSTER_PAGES, CLUSTER_CHANGES)
    add(v1, HOTSPOT_PAGES, {})
    add(v1, CONFIG_PAGES, CONFIG_CHANGES)
    add(v1, SCHEDULER_PAGES, SCHEDULER_CHANGES)
    add(v1, OPERATOR_PAGES, OPERATOR_COMMANDS, writes=False)
    add("pd/api/v2/", KEYSPACE_PAGES, KEYSPACE_CHANGES, form=v2_json)
    add("pd/", {"health": health, "ping": CLUSTER_PAGES["ping"]}, {})
    # The health endpoint of etcd, which has the same port in a real PD.
    add("", {"health": lambda call: HttpResponse(200, b'{"health":"true","reason":""}')}, {})
    return found


_ROUTES: Final = _routes()


def _index() -> HttpResponse:
    """Return one line for each path, with its methods."""
    methods = {"/metrics": ["GET"]}
    for path, routes in _ROUTES.items():
        methods["/" + "/".join("{}" if part is None else part.decode() for part in path)] = sorted(routes)
    lines = [f"{','.join(methods[path]):<22}{path}" for path in sorted(methods)]
    return text_response(
        "\n".join(["The HTTP endpoints of pytikv's PD. {} stands for an id, a name or a key.", "", *lines])
    )


def _find(path: tuple[bytes, ...]) -> tuple[Mapping[str, _Route], tuple[bytes, ...]]:
    """Return the methods of a path and its variable segments. A path without variable segments wins."""
    if path in _ROUTES:
        return _ROUTES[path], ()
    for pattern, methods in _ROUTES.items():
        if len(pattern) == len(path) and all(one in (None, part) for one, part in zip(pattern, path, strict=True)):
            return methods, tuple(part for one, part in zip(pattern, path, strict=True) if one is None)
    return {}, ()


class PdApi:
    """Responds to the HTTP requests on PD's port.

    `coordinator`: None if PD does not schedule. `metrics`: the counters for ``/metrics``.
    """

    def __init__(
        self,
        rt: Runtime,
        pd: PdServer,
        settings: Settings,
        metrics: PdMetrics,
        coordinator: Coordinator | None = None,
    ) -> None:
        self._rt = rt
        self._families = functools.partial(pd_families, pd, metrics)
        self._call = functools.partial(Call, rt, pd, settings, coordinator=coordinator)

    def read(self, request: HttpRequest) -> HttpResponse:
        """Respond to GET and HEAD."""
        if request.segments == (b"",):
            return _index()
        if request.segments == (b"metrics",):
            return metrics_page(self._families(), request.accept)
        methods, parts = _find(request.segments)
        if "GET" not in methods:
            return _no_route(methods)
        return _answer(methods["GET"], self._call(request, parts))

    def handle(self, request: HttpRequest) -> HttpResponse | Awaitable[HttpResponse]:
        """Respond to any request."""
        methods, parts = _find(request.segments)
        if request.method in ("GET", "HEAD"):
            # With many regions, these endpoints take seconds.
            is_large = "GET" in methods and methods["GET"].needs_store
            return self._rt.run_blocking(self.read, request) if is_large else self.read(request)
        route = methods.get(request.method)
        if route is None:
            return _no_route(methods)
        call = self._call(request, parts)
        if route.writes:
            return self._rt.run_blocking(_answer, route, call)
        return _answer_later(route, call)


def _no_route(methods: Mapping[str, _Route]) -> HttpResponse:
    if not methods:
        return text_response("404 page not found", 404)
    return text_response(f"this path only accepts {', '.join(sorted(methods))}", 405)


def _answer(route: _Route, call: Call) -> HttpResponse:
    try:
        return _response(route, _result(route, call))
    except (PageError, PdError) as error:
        return _failure(route, error)


async def _answer_later(route: _Route, call: Call) -> HttpResponse:
    try:
        result = _result(route, call)
        return _response(route, await result if isinstance(result, Coroutine) else result)
    except (PageError, PdError) as error:
        return _failure(route, error)


def _failure(route: _Route, error: PageError | PdError) -> HttpResponse:
    if isinstance(error, PdError):
        return route.form(error.message, 500)
    return route.form(error.text, error.status)


def _result(route: _Route, call: Call) -> Any:
    if route.needs_store and not call.pd.is_bootstrapped:
        text = "TiKV cluster not bootstrapped, please start TiKV first"
        raise PageError(500, f"[PD:cluster:ErrNotBootstrapped]{text}")
    return route.page(call)


def _response(route: _Route, result: Any) -> HttpResponse:
    return result if isinstance(result, HttpResponse) else route.form(result, 200)
