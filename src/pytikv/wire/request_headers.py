"""Encodes the headers of gRPC requests. Those of a path are encoded once; metadata is encoded for each call."""

import base64
from collections.abc import Callable, Iterable
from typing import Final

from pytikv._version import __version__
from pytikv.codec.address import is_loopback_host, join_address, split_address
from pytikv.errors import ConfigError
from pytikv.wire import grpc
from pytikv.wire.http2.headers import Header, encode_headers
from pytikv.wire.ways import FORWARDED_HOST, split_way

Metadata = tuple[tuple[str, str | bytes], ...]
Locate = Callable[[str, int], tuple[str, int]]

_BLOCKS_KEPT: Final = 256
_AUTHORIZATION: Final = "authorization"


def check_token_without_tls(way: str, locate: Locate | None = None) -> None:
    """Raise ConfigError unless a token that is sent on this way stays on the machine. See `ChannelConfig.locate`."""
    *onward, first = filter(None, split_way(way))
    if locate is not None:
        first = join_address(*locate(*split_address(first)))
    for address in (*onward, first):
        if not is_loopback_host(split_address(address)[0]):
            raise ConfigError(
                f"the token is not sent to {address}, because the connection has no TLS: use TLS, or set "
                "token_without_tls=True if a service mesh or a tunnel encrypts the connection"
            )


class RequestHeaders:
    """The headers of the requests on one connection. `authorization` is added to all of them.

    `address` may be a way through a forwarder (`ways`).
    """

    def __init__(self, address: str, token_without_tls: bool = False, locate: Locate | None = None) -> None:
        self._locate = locate
        self.is_secure = False
        self._way = address
        self._token_without_tls = token_without_tls
        self.authorization: Metadata = ()
        self._address, self._forwarder = split_way(address)
        self._blocks: dict[bytes, bytes] = {}

    def encode(self, path: bytes | str, metadata: Metadata = (), timeout_s: float | None = None) -> bytes:
        """Return the header block of a call. An authorization in `metadata` replaces that of the connection.

        Raises ConfigError if that authorization would leave the machine unencrypted.
        """
        block = self._path_block(path.encode("ascii") if isinstance(path, str) else path)
        has_token = False
        if metadata:
            has_token = any(name == _AUTHORIZATION for name, _ in metadata)
            if has_token and not (self.is_secure or self._token_without_tls):
                check_token_without_tls(self._way, self._locate)
            block += encode_headers(_encode_metadata(metadata))
        if self.authorization and not has_token:
            block += encode_headers(_encode_metadata(self.authorization))
        if timeout_s is not None:
            block += encode_headers(((b"grpc-timeout", grpc.encode_timeout(timeout_s)),))
        return block

    def _path_block(self, path: bytes) -> bytes:
        block = self._blocks.get(path)
        if block is None:
            if len(self._blocks) >= _BLOCKS_KEPT:
                self._blocks.clear()
            headers: list[Header] = [
                (b":method", b"POST"),
                (b":scheme", b"https" if self.is_secure else b"http"),
                (b":path", path),
                (b":authority", _encode_address(self._forwarder or self._address)),
                (b"te", b"trailers"),
                (b"content-type", b"application/grpc"),
                (b"user-agent", f"pytikv/{__version__}".encode()),
                (b"grpc-accept-encoding", b"identity,gzip"),
            ]
            if self._forwarder:
                headers.append((FORWARDED_HOST, _encode_address(self._address)))
            block = self._blocks[path] = encode_headers(headers)
        return block


def _encode_address(address: str) -> bytes:
    return address.encode("ascii" if address.isascii() else "idna")


def _encode_metadata(metadata: Iterable[tuple[str, str | bytes]]) -> list[Header]:
    headers: list[Header] = []
    for key, value in metadata:
        name = key.lower().encode("ascii")
        raw = value.encode("ascii") if isinstance(value, str) else value
        if name.endswith(b"-bin"):
            raw = base64.b64encode(raw).rstrip(b"=")
        elif any(byte < 0x20 or byte > 0x7E for byte in raw):
            raise ValueError(f"metadata {key!r} holds bytes that are not printable ASCII")
        if not name or name.startswith((b":", b"grpc-")) or any(byte <= 0x20 or byte >= 0x7F for byte in name):
            raise ValueError(f"{key!r} cannot be the name of metadata")
        headers.append((name, raw))
    return headers
