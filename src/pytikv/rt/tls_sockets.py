"""The encrypted form of the transports of `rt.sockets`. It is a module of its own, because `ssl` is slow to import."""

import socket
import ssl

from pytikv._support.interrupts import pass_interrupt
from pytikv.rt.interface import StreamProtocol
from pytikv.rt.sockets import READ_BYTES, SocketTransport
from pytikv.rt.tasks import LoopFuture


class TlsSocketTransport(SocketTransport):
    """A TLS connection. Call `do_handshake` first; the protocol gets nothing until the handshake has ended.

    The future `handshake` completes then, or gets the error.
    """

    def __init__(
        self, raw: socket.socket, protocol: StreamProtocol, peer_name: str, context: ssl.SSLContext, server_name: str
    ) -> None:
        super().__init__(raw, protocol, peer_name)
        self._in = ssl.MemoryBIO()
        self._out = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out, server_side=False, server_hostname=server_name)
        self._established = False
        self.handshake: LoopFuture[None] = LoopFuture()

    def do_handshake(self) -> None:
        """Continue the handshake as far as the received bytes allow."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._pump()
            return
        except (ssl.SSLError, OSError) as error:
            pass_interrupt()
            # Send the TLS alert, so that the server can log the reason.
            self._pump()
            self._lose(error)
            return
        self._pump()
        self._established = True
        self.alpn = self._tls.selected_alpn_protocol()
        self.protocol.connection_made(self)
        self.handshake.set_result(None)

    def write(self, data: bytes) -> bool:
        if self.closed or self._closing:
            return True
        self._tls.write(data)
        return super().write(self._out.read())

    def close(self) -> None:
        if self._established and not self.closed and not self._closing:
            try:
                self._tls.unwrap()
            except ssl.SSLError, OSError:
                pass_interrupt()
                # TLS wants the peer's response, but we do not wait for it.
                self._pump()
        super().close()

    def take(self, timeout: float) -> bytes:
        data = super().take(timeout)
        return self._plain(data) if data else data

    def _plain(self, data: bytes) -> bytes:
        self._in.write(data)
        if not self._established:
            self.do_handshake()
            if not self._established:
                return b""
        parts: list[bytes] = []
        ended: BaseException | None = None
        over = False
        try:
            while part := self._tls.read(READ_BYTES):
                parts.append(part)
            over = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            over = True
        except ssl.SSLError as error:
            over, ended = True, error
        self._pump()
        if over and parts:
            # The end must be reported after these parts.
            self._soon(lambda: self._lose(ended))
        elif over:
            self._lose(ended)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _pump(self) -> None:
        out = self._out.read()
        if out:
            super().write(out)

    def _report_end(self, error: BaseException | None) -> None:
        if self._established:
            super()._report_end(error)
        else:
            # The protocol does not know the transport yet, so the error goes to `open_connection`.
            failure = error or ConnectionResetError("the peer closed the connection during the handshake")
            self.handshake.set_exception(failure)
