"""HTTP connections to the Kubernetes API, blocking and for asyncio, with the common interface `Http`.

Both are written as coroutines, so that the clients are written only once. The coroutines of `BlockingHttp` never wait
for an event loop, so `drive` runs them to the end in one step.

A request may take `timeout` seconds. If the server refuses temporarily (429 or 503 with Retry-After), the request was
not executed and is sent again within this time. A GET is also sent again after any 5xx with Retry-After, and if its
connection closes before the response (source: client-go rest/with_retry.go).

Errors: `k8s.errors`, ConnectionFailed, DeadlineExceeded. If the response to a write was lost, `outcome` is
UNDETERMINED.
"""

import contextlib
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

import httpx2
import msgspec

from pytikv.errors import ConnectionFailed, DeadlineExceeded, Outcome, ServerError, TikvError
from pytikv.k8s.connection import settings
from pytikv.k8s.errors import api_error
from pytikv.k8s.kubeconfig import Access
from pytikv.rt import aio_timers
from pytikv.rt.clock import monotonic

Stream = tuple[httpx2.Response, AsyncIterator[bytes]]

_RETRY_S: Final = 1.0
# A server may have closed an idle connection, so the first repetition does not wait.
_PAUSES_AFTER_CLOSE_S: Final = (0.0, _RETRY_S, _RETRY_S)
_CLOSED: Final = (httpx2.ReadError, httpx2.WriteError, httpx2.RemoteProtocolError)
_CONNECT_S: Final = 5.0
# These are events of httpcore2's `trace` extension.
_FAILED_HANDSHAKES: Final = (".start_tls.failed", ".setup_socks5_connection.failed")


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A request to the API. `path` begins with a slash."""

    method: str = "GET"
    path: str
    timeout: float
    params: Mapping[str, str] = msgspec.field(default_factory=dict)
    body: bytes | None = None
    content_type: str = "application/json"

    @property
    def is_write(self) -> bool:
        """Whether the request can change something."""
        return self.method != "GET"


class Http(ABC):
    """An HTTP client for the API. Subclasses connect blocking or for asyncio."""

    def __init__(self, access: Access) -> None:
        self.access = access

    async def send(self, request: Request) -> bytes:
        """Send a request and return the body of the response."""
        return b"".join([chunk async for chunk in self._body(request)])

    async def lines(self, request: Request) -> AsyncGenerator[bytes]:
        """Send a GET request and yield the lines of the response. `timeout` limits the time between two lines.

        An incomplete last line means a lost connection and is dropped.
        """
        parts: list[bytes] = []
        async with contextlib.aclosing(self._body(request)) as chunks:
            async for chunk in chunks:
                *whole, rest = chunk.split(b"\n")
                for line in whole:
                    yield b"".join([*parts, line])
                    parts.clear()
                parts.append(rest)

    async def _body(self, request: Request) -> AsyncGenerator[bytes]:
        """Send a request until it is accepted, and yield the body of the response as it arrives."""
        until = monotonic() + request.timeout
        while True:
            with translated(self.access, request):
                async with contextlib.AsyncExitStack() as stack:
                    response, chunks = await self._open(request, until, stack)
                    if response.is_success:
                        async for chunk in chunks:
                            yield chunk
                        return
                    body = b"".join([chunk async for chunk in chunks])
            await self._pause(response, body, until)

    async def _open(self, request: Request, until: float, stack: contextlib.AsyncExitStack) -> Stream:
        """Send a request, and return its response, which `stack` closes."""
        options = arguments(self.access, request)
        for pause in () if request.is_write else _PAUSES_AFTER_CLOSE_S:
            try:
                return await stack.enter_async_context(self._stream(options))
            except _CLOSED:
                if monotonic() + pause >= until:
                    raise
            await self.sleep(pause)
        return await stack.enter_async_context(self._stream(options))

    async def _pause(self, response: httpx2.Response, body: bytes, until: float) -> None:
        """Wait if the request may be sent again, otherwise raise the error."""
        after = response.headers.get("Retry-After", "")
        # After another 5xx a write may have been executed, and its repetition would hide that.
        may_repeat = response.status_code in (429, 503) or (
            response.is_server_error and response.request.method == "GET"
        )
        if may_repeat and after.isdigit():
            pause = max(float(after), _RETRY_S)
            if monotonic() + pause < until:
                await self.sleep(pause)
                return
        raise refusal(self.access, response, body)

    @abstractmethod
    def _stream(self, options: dict[str, Any]) -> AbstractAsyncContextManager[Stream]: ...

    @abstractmethod
    async def sleep(self, seconds: float) -> None: ...

    @abstractmethod
    async def close(self) -> None: ...


def drive[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that uses `BlockingHttp` to its end."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        value: T = stop.value
        return value
    raise RuntimeError("a blocking call was about to wait for an event loop")


# --- requests ---------------------------------------------------------------------------------------------------------


def arguments(access: Access, request: Request) -> dict[str, Any]:
    """Return the arguments of httpx2 for a request."""
    return {
        "method": request.method,
        "url": request.path,
        "params": dict(request.params),
        "content": request.body,
        "headers": {} if request.body is None else {"Content-Type": request.content_type},
        "timeout": httpx2.Timeout(request.timeout, connect=min(_CONNECT_S, request.timeout)),
        "extensions": {} if access.server_name is None else {"sni_hostname": access.server_name},
    }


@contextlib.contextmanager
def translated(access: Access, request: Request) -> Generator[None]:
    """Convert httpx2's errors to pytikv's."""
    outcome = Outcome.UNDETERMINED if request.is_write else Outcome.NOT_APPLIED
    try:
        yield
    except _connect_errors() as error:
        raise ConnectionFailed(f"cannot reach the Kubernetes API at {access.server}: {_reason(error)}") from error
    except httpx2.TimeoutException as error:
        message = f"{access.server} did not answer {request.method} {request.path} within {request.timeout:g} s"
        raise DeadlineExceeded(message, outcome=outcome) from error
    except httpx2.HTTPError as error:
        message = f"the connection to the Kubernetes API at {access.server} broke: {_reason(error)}"
        raise ConnectionFailed(message, outcome=outcome) from error


def _connect_errors() -> tuple[type[Exception], ...]:
    errors = (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout, httpx2.ProxyError)
    # httpx2 does not convert the errors of socksio, which need not be installed.
    socksio = sys.modules.get("socksio")
    return errors if socksio is None else (*errors, socksio.SOCKSError)


def _reason(error: Exception) -> str:
    return str(error) or type(error).__name__


def refusal(access: Access, response: httpx2.Response, body: bytes) -> TikvError:
    """Return the error for an unsuccessful response."""
    try:
        status = msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError:
        status = {"message": body.decode(errors="replace")[:200]}
    is_write = response.request.method != "GET"
    return api_error(status, response.status_code, f"{access.server} ({access.source})", is_write=is_write)


def read[T](access: Access, decode: Callable[[bytes | msgspec.Raw], T], data: bytes | msgspec.Raw) -> T:
    """Decode a response. Raises ServerError if it does not come from the Kubernetes API."""
    try:
        return decode(data)
    except msgspec.DecodeError:
        message = f"the answer of {access.server} is not from the Kubernetes API: check whether a proxy is in between"
        raise ServerError(message) from None


async def _close_after_failed_handshake(request: httpx2.Request) -> None:
    """Have a request close its new connection if a handshake fails. httpcore2 does not, if the task is cancelled."""
    opened: list[Any] = []

    async def trace(event: str, details: dict[str, Any]) -> None:
        if event.endswith(".connect_tcp.complete"):
            opened.append(details["return_value"])
        elif opened and event.endswith(_FAILED_HANDSHAKES):
            await opened.pop().aclose()

    request.extensions = {**request.extensions, "trace": trace}


class AsyncHttp(Http):
    """`Http` for asyncio. An instance belongs to the event loop that first uses it."""

    def __init__(self, access: Access) -> None:
        super().__init__(access)
        self.client = httpx2.AsyncClient(**settings(access), event_hooks={"request": [_close_after_failed_handshake]})

    @contextlib.asynccontextmanager
    async def _stream(self, options: dict[str, Any]) -> AsyncIterator[Stream]:
        async with self.client.stream(**options) as response:
            yield response, response.aiter_bytes()

    async def sleep(self, seconds: float) -> None:
        await aio_timers.sleep(seconds)

    async def close(self) -> None:
        await self.client.aclose()


class BlockingHttp(Http):
    """`Http` in the calling thread. Thread-safe."""

    def __init__(self, access: Access) -> None:
        super().__init__(access)
        self._client = httpx2.Client(**settings(access))

    @contextlib.asynccontextmanager
    async def _stream(self, options: dict[str, Any]) -> AsyncIterator[Stream]:
        with self._client.stream(**options) as response:
            yield response, _as_async(response.iter_bytes())

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251  # the calling thread runs this coroutine and must wait

    async def close(self) -> None:
        self._client.close()


async def _as_async(chunks: Any) -> AsyncIterator[bytes]:
    for chunk in chunks:
        yield chunk
