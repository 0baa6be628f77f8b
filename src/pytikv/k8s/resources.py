"""`AsyncResources` reads and writes the objects of one kind.

Writes are merge patches or server-side apply, so fields that this library does not know are preserved. The server
refuses fields that it does not know, instead of dropping them (`fieldValidation=Strict`).
"""

import builtins
import contextlib
import json
import re
from collections.abc import AsyncGenerator, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import msgspec

from pytikv.errors import InvalidArgument
from pytikv.k8s.checks import check_object, faults_of, has_rules
from pytikv.k8s.configs import has_config_objects, write_configs
from pytikv.k8s.errors import Conflict, Expired, Forbidden, NotFound, NotInstalled, api_error
from pytikv.k8s.resource import Resource
from pytikv.k8s.transport import Http, Request, read
from pytikv.rt.clock import monotonic

ALL_NAMESPACES: Final = "*"
FIELD_MANAGER: Final = "pytikv"
_PAGE: Final = 500
_TRIES: Final = 10
_WATCH_S: Final = 300.0
_MARGIN_S: Final = 15.0
_APPLY: Final = "application/apply-patch+yaml"
_MERGE: Final = "application/merge-patch+json"
_DRY_RUN: Final = {"dryRun": "All"}
_OWNER: Final = re.compile(r'conflicts? with "([^"]*)"')

Selector = str | Mapping[str, str] | None
"""Labels or fields that objects must have: ``{"app": "shop"}``, or a Kubernetes selector as text."""


class Event[R: Resource](NamedTuple):
    """A change: `type` is ADDED, MODIFIED or DELETED."""

    type: str
    object: R


class _Head(msgspec.Struct, rename="camel"):
    resource_version: str = ""
    continue_: str | None = msgspec.field(name="continue", default=None)


class Page(msgspec.Struct):
    """A page of a list. Its objects are decoded when they are used."""

    metadata: _Head
    items: list[msgspec.Raw] = []


class RawEvent(msgspec.Struct):
    """An event whose object is not decoded yet."""

    type: str
    object: msgspec.Raw


_PAGES: Final = msgspec.json.Decoder(Page)
_EVENTS: Final = msgspec.json.Decoder(RawEvent)
_OBJECTS: Final = msgspec.json.Decoder(dict[str, Any])


class AsyncResources[R: Resource]:
    """The objects of one kind in one namespace, or in all namespaces (`ALL_NAMESPACES`)."""

    def __init__(self, http: Http, kind: type[R], namespace: str, timeout: float) -> None:
        """Use `OperatorClient.resources` instead."""
        self.http = http
        self.kind = kind
        self.namespace = namespace
        self._timeout = timeout

    # --- reading ------------------------------------------------------------------------------------------------------

    async def get(self, name: str) -> R:
        """Return an object. Raises NotFound."""
        return self._view(await self._send("GET", self._path_of(name)))

    async def list(self, *, labels: Selector = None, fields: Selector = None) -> builtins.list[R]:
        """Return all objects with these labels and fields. They are fetched in pages."""
        found: builtins.list[R] = []
        try:
            async with contextlib.aclosing(self._pages(labels, fields)) as pages:
                async for page in pages:
                    found += [self._view(item) for item in page.items]
        except Expired:
            # The version of the first page is gone. A list without pages cannot expire (source: client-go tools/pager).
            return [self._view(item) for item in (await self._page(_selectors(labels, fields))).items]
        return found

    async def _page(self, params: Mapping[str, str]) -> Page:
        return read(self.http.access, _PAGES.decode, await self._send("GET", self._path(), params))

    async def _pages(self, labels: Selector, fields: Selector) -> AsyncGenerator[Page]:
        params = {"limit": str(_PAGE), **_selectors(labels, fields)}
        while True:
            page = await self._page(params)
            yield page
            if not page.metadata.continue_:
                return
            params["continue"] = page.metadata.continue_

    async def watch(
        self,
        *,
        labels: Selector = None,
        fields: Selector = None,
        resource_version: str | None = None,
        timeout: float | None = None,
    ) -> AsyncGenerator[Event[R]]:
        """Yield changes for `timeout` seconds: those after `resource_version`, or first all existing objects.

        The server may end the watch earlier. Raises Expired if `resource_version` is too old: then list the objects
        again. An `Informer` does all this automatically.
        """
        events = self._raw_events(labels, fields, resource_version, _WATCH_S if timeout is None else timeout)
        async with contextlib.aclosing(events):
            async for event in events:
                if event.type != "BOOKMARK":
                    yield Event(event.type, self._view(event.object))

    async def _raw_events(
        self, labels: Selector, fields: Selector, resource_version: str | None, timeout: float
    ) -> AsyncGenerator[RawEvent]:
        """Like `watch`, but with bookmarks and undecoded objects."""
        until = monotonic() + timeout
        params = {"watch": "true", "allowWatchBookmarks": "true", "timeoutSeconds": str(max(1, round(timeout)))}
        if resource_version is not None:
            params["resourceVersion"] = resource_version
        request = Request(path=self._path(), params=params | _selectors(labels, fields), timeout=timeout + _MARGIN_S)
        lines = self.http.lines(request)
        async with contextlib.aclosing(lines):
            async for line in lines:
                event = read(self.http.access, _EVENTS.decode, line)
                if event.type == "ERROR":
                    status = msgspec.json.decode(event.object, type=dict[str, Any])
                    raise api_error(status, int(status.get("code") or 0), self.http.access.server)
                yield event
                if monotonic() > until:
                    return

    # --- writing ------------------------------------------------------------------------------------------------------

    async def create(self, resource: R) -> R:
        """Create an object and return the stored object. Raises AlreadyExists, Invalid."""
        return await self._create(resource, dry_run=False)

    async def _create(self, resource: R, *, dry_run: bool) -> R:
        raw = write_configs(resource.raw)
        if has_rules(self.kind):
            check_object(raw, self.kind.kind)
        params = {"fieldManager": FIELD_MANAGER, "fieldValidation": "Strict"} | (_DRY_RUN if dry_run else {})
        return self._view(await self._send("POST", self._path(), params, raw))

    async def apply(self, resource: R, *, force: bool = False) -> R:
        """Create the object, or set the fields that it contains (server-side apply). Return the stored object.

        Other fields are not changed. Raises Conflict if another manager owns a field; `force` takes the field over.
        """
        if not resource.name:
            raise InvalidArgument(f"this {self.kind.kind} has no name")
        raw = write_configs(resource.raw)
        raw = {**raw, "metadata": {k: v for k, v in raw["metadata"].items() if k not in ("managedFields", "uid")}}
        try:
            return await self._change(resource.name, raw, _APPLY, {"force": "true"} if force else {})
        except Conflict as error:
            if _owners(error) != {FIELD_MANAGER}:
                raise
        return await self._apply_over_own(resource.name, raw)

    async def _apply_over_own(self, name: str, raw: dict[str, Any]) -> R:
        """Take over fields from our own `create` or `patch`, which the server counts as another manager.

        Both requests name one version of the object, so that no field that somebody sets between them is taken.
        """
        given = raw["metadata"].get("resourceVersion")
        for left in reversed(range(_TRIES)):
            pinned = _at_version(raw, given or (await self.get(name)).metadata.resource_version)
            try:
                try:
                    return await self._change(name, pinned, _APPLY, {})
                except Conflict as error:
                    if _owners(error) != {FIELD_MANAGER}:
                        raise
                return await self._change(name, pinned, _APPLY, {"force": "true"})
            except Conflict as error:
                if _owners(error) or given or not left:
                    raise
        raise AssertionError("the last attempt returns or raises")

    async def patch(self, name: str, changes: Mapping[str, Any], *, resource_version: str | None = None) -> R:
        """Change fields with a JSON merge patch such as ``{"spec": {"tikv": {"replicas": 5}}}``. Return the object.

        None removes a field. With `resource_version`, raises Conflict if the object has changed since. A configuration
        of PD or TiKV is merged if it is given as an object, and replaced if it is text.
        """
        if not has_config_objects(changes):
            return await self._patch(name, changes, resource_version)
        for left in reversed(range(_TRIES)):
            current = await self.get(name)
            version = resource_version or current.metadata.resource_version
            try:
                return await self._patch(name, write_configs(changes, current.raw), version)
            except Conflict:
                # The operator also changes this object when it writes the status.
                if resource_version is not None or not left:
                    raise
        raise AssertionError("the last attempt returns or raises")

    async def _patch(self, name: str, changes: Mapping[str, Any], resource_version: str | None) -> R:
        return await self._change(name, _at_version(changes, resource_version), _MERGE, {})

    async def _change(self, name: str, raw: dict[str, Any], content_type: str, params: dict[str, str]) -> R:
        params = {"fieldManager": FIELD_MANAGER, "fieldValidation": "Strict", **params}
        # Only the server knows the complete object after the change.
        if has_rules(self.kind):
            preview = await self._send("PATCH", self._path_of(name), params | _DRY_RUN, raw, content_type)
            await self._check_change(name, self._view(preview).raw)
        return self._view(await self._send("PATCH", self._path_of(name), params, raw, content_type))

    async def _check_change(self, name: str, changed: Mapping[str, Any]) -> None:
        """Raise InvalidArgument for the faults that a change adds. The running operator may accept the others."""
        if not faults_of(changed, self.kind.kind):
            return
        try:
            known = faults_of((await self.get(name)).raw, self.kind.kind)
        except NotFound, Forbidden:
            known = []
        check_object(changed, self.kind.kind, known)

    async def _check_patch(self, name: str, changes: Mapping[str, Any]) -> None:
        """Raise the error with which `patch` would be refused. Changes nothing."""
        await self._change(name, dict(changes), _MERGE, _DRY_RUN)

    async def _check_delete(self, name: str) -> None:
        """Raise the error with which `delete` would be refused. Deletes nothing."""
        await self._send("DELETE", self._path_of(name), _DRY_RUN)

    async def delete(self, name: str) -> None:
        """Delete an object. Its dependent objects are deleted in the background. Raises NotFound."""
        await self._send("DELETE", self._path_of(name), {"propagationPolicy": "Background"})

    # --- requests -----------------------------------------------------------------------------------------------------

    def _path(self) -> str:
        """Return the path of all objects."""
        kind = self.kind
        root = "/apis/" if "/" in kind.api_version else "/api/"
        place = ""
        if kind.is_namespaced and self.namespace != ALL_NAMESPACES:
            place = f"/namespaces/{_segment(self.namespace, 'namespace')}"
        return f"{root}{kind.api_version}{place}/{kind.plural}"

    def _path_of(self, name: str) -> str:
        """Return the path of one object."""
        if self.kind.is_namespaced and self.namespace == ALL_NAMESPACES:
            raise InvalidArgument(
                f"{self.kind.kind} {name!r} cannot be identified without its namespace: name one namespace instead of "
                "ALL_NAMESPACES"
            )
        return f"{self._path()}/{_segment(name, self.kind.kind)}"

    async def _send(
        self,
        method: str,
        path: str,
        params: Mapping[str, str] | None = None,
        body: Mapping[str, Any] | None = None,
        content_type: str = "application/json",
    ) -> bytes:
        request = Request(
            method=method,
            path=path,
            params=params or {},
            body=None if body is None else json.dumps(body).encode(),
            content_type=content_type,
            timeout=self._timeout,
        )
        try:
            return await self.http.send(request)
        except NotFound as error:
            raise self._explained(error) from None

    def _explained(self, error: NotFound) -> Exception:
        """Return NotInstalled if the resource definition is missing, otherwise the error itself."""
        if "the server could not find the requested resource" not in str(error) and "404 page" not in str(error):
            return error
        kind = self.kind
        operator = {
            "pingcap.com/v1alpha1": "; install TiDB Operator 1.6",
            "core.pingcap.com/v1alpha1": "; install TiDB Operator 2.0 or later",
        }.get(kind.api_version, "")
        return NotInstalled(f"this Kubernetes cluster has no {kind.full_name()} ({kind.api_version}){operator}")

    def _view(self, data: bytes | msgspec.Raw) -> R:
        return self.kind(read(self.http.access, _OBJECTS.decode, data))


def _segment(name: object, what: str) -> str:
    """Return a name as one part of a path. Source of the rule: client-go rest.IsValidPathSegmentName.

    In a URL, `.` would select all objects of the kind, and `..` their namespace.
    """
    if name == "":
        raise InvalidArgument(f"the name of a {what} must not be empty")
    if not isinstance(name, str) or name in (".", "..") or "/" in name or "%" in name:
        raise InvalidArgument(f"{name!r} is not the name of a {what}")
    return quote(name, safe="")


def _at_version(raw: Mapping[str, Any], version: str | None) -> dict[str, Any]:
    """Return a change that the server accepts only if the object still has this version. None accepts any version."""
    if version is None:
        return dict(raw)
    return {**raw, "metadata": {**raw.get("metadata", {}), "resourceVersion": version}}


def _owners(conflict: Conflict) -> set[str]:
    """Return the managers whose fields an apply would change. Empty if the conflict is about the version."""
    return set(_OWNER.findall(str(conflict)))


def _selectors(labels: Selector, fields: Selector) -> dict[str, str]:
    found = {"labelSelector": labels, "fieldSelector": fields}
    return {
        name: value if isinstance(value, str) else ",".join(f"{key}={one}" for key, one in value.items())
        for name, value in found.items()
        if value
    }
