"""Requests to a gRPC server that are plain HTTP/2, such as those for metrics."""

from __future__ import annotations

from typing import NamedTuple

from pytikv.wire.http2.headers import Header, encode_headers
from pytikv.wire.http2.streams import Stream
from pytikv.wire.server_call_base import ServerCallOwner

__all__ = ["Page", "PlainRequest"]


class Page(NamedTuple):
    """A plain HTTP response: the status in digits, the content type, the whole body."""

    status: bytes
    content_type: bytes
    body: bytes


class PlainRequest:
    """The sink of a request that is not gRPC. Responds from an HTTP endpoint when the request has ended."""

    __slots__ = ("_owner", "_page", "_stream", "_with_body")

    def __init__(
        self, owner: ServerCallOwner, stream: Stream, page: Page, *, end_stream: bool, with_body: bool
    ) -> None:
        self._owner = owner
        self._stream = stream
        self._page = page
        self._with_body = with_body
        if end_stream:
            self._answer()

    def _answer(self) -> None:
        page = self._page
        size = b"%d" % len(page.body)
        headers = ((b":status", page.status), (b"content-type", page.content_type), (b"content-length", size))
        has_body = self._with_body and bool(page.body)
        self._owner.engine.send_headers(self._stream, encode_headers(headers), end_stream=not has_body)
        if has_body:
            self._owner.engine.send_data(self._stream, page.body, end_stream=True)
        self._owner.flush()

    def on_headers(self, headers: list[Header], end_stream: bool) -> None:
        """Respond: trailers end the request."""
        self._answer()

    def on_data(self, data: bytes, end_stream: bool) -> None:
        """Ignore the body, and respond after its end."""
        if end_stream:
            self._answer()

    def on_reset(self, code: int, not_processed: bool, reason: str) -> None:
        """Nothing to do: the client cancelled the request."""

    def on_drained(self) -> None:
        """Nothing to do."""
