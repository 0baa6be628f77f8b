"""A small, strict HTTP/1.1 server for our endpoints, and the protocol detection for ports shared with gRPC.

It accepts GET and HEAD without a body, and passes the decoded path to a handler. With `writes`, it also accepts POST,
PUT, PATCH and DELETE, with a body of a given length, but never from a web page (a request with an `Origin` header).
All other requests get a 4xx or 5xx response, and the connection is closed, so that a misread request cannot hide
another request: other bodies, Transfer-Encoding, Expect, a repeated Host, folded or malformed header lines, targets
that are not absolute paths, and paths with ``//``, ``.`` or ``..`` segments or control characters after decoding. It
never serves files.

Pipelined requests are served in order, one by one. Reading pauses while responses accumulate. Limits: MAX_HEAD bytes in
a head, MAX_HEADERS header lines, MAX_BODY bytes in a body, HEAD_TIMEOUT_S until a request is complete, IDLE_TIMEOUT_S
between requests.

`DetectingProtocol` checks the first bytes of a connection: the HTTP/2 preface means gRPC, a TLS handshake on a port
without TLS is disconnected, and everything else is HTTP/1. With TLS, ALPN decides. Sources: RFC 9112, RFC 9113 3.4.
"""

import dataclasses
import json
import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from pytikv.rt.interface import Runtime, StreamProtocol, Timer, Transport
from pytikv.server.ports import Connection
from pytikv.wire.server import Route, ServerConnection
from pytikv.wire.server_calls import Page

MAX_HEAD: Final = 16 * 1024
MAX_HEADERS: Final = 64
MAX_BODY: Final = 64 * 1024
HEAD_TIMEOUT_S: Final = 10.0
IDLE_TIMEOUT_S: Final = 60.0

_READS: Final = "GET and HEAD"
_WRITES: Final = "GET, HEAD, POST, PUT, PATCH and DELETE"
_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_TLS_HANDSHAKE: Final = b"\x16\x03"
_REQUEST_LINE: Final = re.compile(rb"([A-Z]{1,16}) (/[!-~]*) HTTP/1\.([01])")
_HEADER: Final = re.compile(rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]+):[ \t]*([\t\x20-\x7e\x80-\xff]*?)[ \t]*")


@dataclasses.dataclass(frozen=True, slots=True)
class HttpRequest:
    """A request: its method, the decoded segments of its path as bytes, and the query unchanged."""

    method: str
    segments: tuple[bytes, ...]
    path: bytes = b""
    """The path as received."""
    query: bytes = b""
    accept: str = ""
    """The `Accept` header, or empty. Always empty for requests over HTTP/2."""
    content_length: int = 0
    body: bytes = b""


@dataclasses.dataclass(frozen=True, slots=True)
class HttpResponse:
    """A response with its whole body."""

    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"


_log = logging.getLogger("pytikv.server")

Handler = Callable[[HttpRequest], "HttpResponse | Awaitable[HttpResponse]"]
PageHandler = Callable[[HttpRequest], HttpResponse]


def json_response(value: Any, status: int = 200) -> HttpResponse:
    """Return `value` as JSON, indented like PD's."""
    body = json.dumps(value, indent=2, ensure_ascii=False).encode() + b"\n"
    return HttpResponse(status, body, "application/json; charset=UTF-8")


def text_response(text: str, status: int = 200) -> HttpResponse:
    """Return a line of text."""
    return HttpResponse(status, text.encode() + b"\n")


class BadRequest(Exception):
    """A request is invalid: the HTTP status, and the reason."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status
        self.reason = reason


def parse_head(head: bytes, *, writes: bool = False) -> tuple[HttpRequest, bool]:
    """Parse a request's head (without its empty line). Return the request and whether to keep the connection.

    `writes`: accept changes and bodies. Raises BadRequest.
    """
    lines = head.split(b"\r\n")
    match = _REQUEST_LINE.fullmatch(lines[0])
    if match is None:
        if re.fullmatch(rb"[A-Z]+ \S+ HTTP/[2-9](\.\d)?", lines[0]):
            raise BadRequest(505, "only HTTP/1.0 and HTTP/1.1 are supported")
        raise BadRequest(400, "malformed request line")
    method, target, minor = match.groups()
    headers = _parse_headers(lines[1:], needs_host=minor == b"1")
    length = _body_length(headers, most=MAX_BODY if writes else 0)
    if method not in (b"GET", b"HEAD"):
        if not writes or method not in (b"POST", b"PUT", b"PATCH", b"DELETE"):
            raise BadRequest(405, f"only {_WRITES if writes else _READS} are supported")
        if b"origin" in headers:
            raise BadRequest(403, "changes from web pages are not allowed")
    connection = {token.strip().lower() for token in headers.get(b"connection", b"").split(b",")}
    keep = b"close" not in connection and (minor == b"1" or b"keep-alive" in connection)
    request = _parse_target(method, target)
    accept = headers.get(b"accept", b"").decode("latin-1")
    return dataclasses.replace(request, accept=accept, content_length=length), keep


def http2_pages(handler: PageHandler) -> Callable[[bytes], Page]:
    """Return `handler` as the HTTP endpoints of a gRPC port, for clients that send GET or HEAD over HTTP/2."""

    def page(target: bytes) -> Page:
        try:
            if re.fullmatch(rb"/[!-~]*", target) is None:
                raise BadRequest(400, "malformed path")
            response = _handle(handler, _parse_target(b"GET", target))
        except BadRequest as error:
            response = text_response(error.reason, error.status)
        return Page(b"%d" % response.status, response.content_type.encode(), response.body)

    return page


def _handle[Answer](handler: Callable[[HttpRequest], Answer], request: HttpRequest) -> Answer | HttpResponse:
    try:
        return handler(request)
    except Exception:
        return _internal_error()


def _internal_error() -> HttpResponse:
    """Return the response after a bug in a handler. The exception is only logged: its text could be secret."""
    _log.exception("failed to create a page")
    return text_response("internal error", 500)


def _parse_headers(lines: list[bytes], *, needs_host: bool) -> Mapping[bytes, bytes]:
    if len(lines) > MAX_HEADERS:
        raise BadRequest(431, f"more than {MAX_HEADERS} header lines")
    headers: dict[bytes, bytes] = {}
    for line in lines:
        match = _HEADER.fullmatch(line)
        if match is None:
            raise BadRequest(400, "malformed header line")
        name, value = match.group(1).lower(), match.group(2)
        if name in headers and name in (b"host", b"content-length", b"transfer-encoding"):
            raise BadRequest(400, "repeated header line")
        headers[name] = value
    if needs_host and b"host" not in headers:
        raise BadRequest(400, "the Host header is missing")
    if b"transfer-encoding" in headers:
        raise BadRequest(501, "Transfer-Encoding is not supported")
    if b"expect" in headers:
        raise BadRequest(417, "Expect is not supported")
    return headers


def _body_length(headers: Mapping[bytes, bytes], *, most: int) -> int:
    text = headers.get(b"content-length", b"0")
    if re.fullmatch(rb"[0-9]{1,18}", text) is None:
        raise BadRequest(400, "malformed Content-Length")
    if int(text) > most:
        raise BadRequest(413, f"the body exceeds {most} bytes" if most else "a body is not allowed")
    return int(text)


def _parse_target(method: bytes, target: bytes) -> HttpRequest:
    path, _, query = target.partition(b"?")
    return HttpRequest(method.decode(), _parse_path(path), path, query)


def _parse_path(path: bytes) -> tuple[bytes, ...]:
    if re.search(rb"%(?![0-9A-Fa-f]{2})", path):
        raise BadRequest(400, "malformed escape in the path")
    segments = path[1:].split(b"/")
    if segments[-1] == b"" and len(segments) > 1:
        # One slash at the end is allowed.
        segments.pop()
    decoded = tuple(unquote_to_bytes(segment) for segment in segments)
    if any(segment in (b"", b".", b"..") for segment in decoded) and decoded != (b"",):
        raise BadRequest(400, "empty or relative segment in the path")
    return decoded


class HttpProtocol(StreamProtocol):
    """One connection. `handler` runs in the event loop and must not block. Its exceptions become a 500 response.

    `writes`: accept POST, PUT, PATCH and DELETE.
    """

    def __init__(self, rt: Runtime, handler: Handler, *, writes: bool = False) -> None:
        self._rt = rt
        self._handler = handler
        self._takes_writes = writes
        self._head: tuple[HttpRequest, bool] | None = None
        self._is_answering = False
        self._buffer = bytearray()
        self._is_closing = False
        self._is_writable = True
        self._timer: Timer | None = None
        self._transport: Transport

    def connection_made(self, transport: Transport) -> None:
        """Start reading."""
        self._transport = transport
        self._arm(HEAD_TIMEOUT_S)

    def data_received(self, data: bytes) -> None:
        """Process bytes and respond to all complete requests."""
        if self._is_closing:
            return
        if not self._buffer and self._head is None and not self._is_answering:
            self._arm(HEAD_TIMEOUT_S)
        self._buffer += data
        self._serve()

    def connection_lost(self, error: BaseException | None) -> None:
        """Stop processing."""
        self._is_closing = True
        self._disarm()

    def writable(self) -> None:
        """Continue after the client has read the responses."""
        self._is_writable = True
        if not self._is_closing:
            self._transport.resume_reading()
            self._serve()

    async def shutdown(self, deadline: float) -> None:
        """Close after the responses are sent. Complete requests always get their response at once."""
        self._close()

    def _close(self) -> None:
        self._is_closing = True
        self._disarm()
        self._transport.close()

    def _serve(self) -> None:
        while self._is_writable and not self._is_closing and not self._is_answering:
            try:
                if self._head is None:
                    self._head = self._take_head()
            except BadRequest as error:
                self._refuse(error)
                return
            if self._head is None or len(self._buffer) < self._head[0].content_length:
                return
            (request, keep), self._head = self._head, None
            body = bytes(self._buffer[: request.content_length])
            del self._buffer[: request.content_length]
            self._answer(dataclasses.replace(request, body=body), keep)

    def _take_head(self) -> tuple[HttpRequest, bool] | None:
        # Ignore empty lines before a request, as RFC 9112 2.2 requires.
        while self._buffer.startswith(b"\r\n"):
            del self._buffer[:2]
        end = self._buffer.find(b"\r\n\r\n", 0, MAX_HEAD + 4)
        if end < 0:
            if len(self._buffer) > MAX_HEAD:
                raise BadRequest(431, f"the head exceeds {MAX_HEAD} bytes")
            return None
        head = bytes(self._buffer[:end])
        del self._buffer[: end + 4]
        return parse_head(head, writes=self._takes_writes)

    def _answer(self, request: HttpRequest, keep: bool) -> None:
        response = _handle(self._handler, request)
        if isinstance(response, HttpResponse):
            self._respond(request, response, keep)
            return
        self._is_answering = True
        self._disarm()
        self._transport.pause_reading()
        self._rt.spawn(self._answer_later(request, response, keep), name="http-answer")

    async def _answer_later(self, request: HttpRequest, answer: Awaitable[HttpResponse], keep: bool) -> None:
        try:
            response = await answer
        except Exception:
            response = _internal_error()
        self._is_answering = False
        if not self._is_closing:
            self._transport.resume_reading()
            self._respond(request, response, keep)
            self._serve()

    def _respond(self, request: HttpRequest, response: HttpResponse, keep: bool) -> None:
        self._send(response, keep=keep, with_body=request.method != "HEAD")
        if keep:
            self._arm(HEAD_TIMEOUT_S if self._buffer else IDLE_TIMEOUT_S)

    def _refuse(self, error: BadRequest) -> None:
        self._buffer.clear()
        self._send(text_response(error.reason, error.status), keep=False, with_body=True)

    def _send(self, response: HttpResponse, *, keep: bool, with_body: bool) -> None:
        methods = (_WRITES if self._takes_writes else _READS).replace(" and", ",")
        allow = f"Allow: {methods}\r\n" if response.status == 405 else ""
        head = (
            f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}\r\n"
            f"Content-Type: {response.content_type}\r\n"
            f"Content-Length: {len(response.body)}\r\n"
            "X-Content-Type-Options: nosniff\r\n"
            f"{allow}Connection: {'keep-alive' if keep else 'close'}\r\n\r\n"
        )
        self._is_writable = self._transport.write(head.encode() + (response.body if with_body else b""))
        if not keep:
            self._close()
        elif not self._is_writable:
            self._transport.pause_reading()

    def _arm(self, seconds: float) -> None:
        self._disarm()
        self._timer = self._rt.call_at(self._rt.now() + seconds, self._time_out)

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _time_out(self) -> None:
        if (self._buffer or self._head) and self._is_writable and not self._is_closing:
            self._refuse(BadRequest(408, "the request did not arrive in time"))
        else:
            self._is_closing = True
            # An orderly close would wait forever for a client that does not read.
            self._transport.abort()


class DetectingProtocol(StreamProtocol):
    """Chooses between two protocols by a connection's first bytes, then forwards everything to the chosen protocol."""

    def __init__(self, rt: Runtime, grpc: Callable[[], Connection], http: Callable[[], Connection]) -> None:
        self._rt = rt
        self._grpc = grpc
        self._http = http
        self._first = b""
        self._timer: Timer | None = None
        self._transport: Transport
        self.chosen: Connection | None = None

    def connection_made(self, transport: Transport) -> None:
        """Choose at once if TLS has selected a protocol."""
        self._transport = transport
        if transport.alpn == "h2":
            self._choose(self._grpc)
        elif transport.alpn == "http/1.1":
            self._choose(self._http)
        else:
            self._timer = self._rt.call_at(self._rt.now() + HEAD_TIMEOUT_S, transport.abort)

    def data_received(self, data: bytes) -> None:
        """Forward the bytes, after choosing if necessary."""
        if self.chosen is not None:
            self.chosen.data_received(data)
            return
        self._first += data
        first = self._first
        if first.startswith(_TLS_HANDSHAKE):
            # A TLS client could not read an explanation in plain text.
            self._transport.abort()
        elif first.startswith(_PREFACE[: len(first)]):
            # Three bytes suffice, because "PRI" is not a method of HTTP/1. The gRPC side checks the whole preface.
            if len(first) >= 3:
                self._choose(self._grpc)
        else:
            self._choose(self._http)

    def connection_lost(self, error: BaseException | None) -> None:
        """Forward the event."""
        self._stop_timer()
        if self.chosen is not None:
            self.chosen.connection_lost(error)

    def writable(self) -> None:
        """Forward the event."""
        if self.chosen is not None:
            self.chosen.writable()

    async def shutdown(self, deadline: float) -> None:
        """Forward the request. Disconnect a client that has sent nothing."""
        if self.chosen is not None:
            await self.chosen.shutdown(deadline)
        else:
            self._transport.abort()

    def _choose(self, factory: Callable[[], Connection]) -> None:
        self._stop_timer()
        self.chosen = factory()
        self.chosen.connection_made(self._transport)
        first, self._first = self._first, b""
        if first:
            self.chosen.data_received(first)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


def shared_port(
    rt: Runtime, routes: Mapping[bytes, Route], pages: PageHandler, commands: Handler | None = None
) -> Callable[[], Connection]:
    """Return a connection factory that serves gRPC's `routes` and HTTP's `pages` on one port.

    For HTTP/1.1, `commands` replaces `pages` and accepts writes.
    """
    http2 = http2_pages(pages)

    def grpc() -> Connection:
        return ServerConnection(rt, routes, pages=http2)

    def http() -> Connection:
        return HttpProtocol(rt, commands or pages, writes=commands is not None)

    return lambda: DetectingProtocol(rt, grpc, http)
