"""Explain failed connections: which protocol a peer speaks instead of HTTP/2, judged by its first bytes."""

from pytikv.wire.errors import ConnectFailed

_METHODS = (b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH ", b"CONNECT ", b"TRACE ")


def what_speaks(first: bytes, secure: bool) -> str:
    """Explain `first`, the bytes a server sent instead of HTTP/2. `secure`: the connection uses TLS."""
    if first.startswith(b"HTTP/1"):
        return "the server speaks HTTP/1, not gRPC: is this a status or metrics port?"
    if is_tls_record(first):
        return "the server speaks TLS, but this client does not: configure TLS"
    if not first and secure:
        return "the server closed the connection before it sent HTTP/2: does it require a client certificate?"
    if not first:
        return "the server closed the connection before it sent HTTP/2: does the port require TLS?"
    return "the server does not speak HTTP/2"


def tls_alert(error: BaseException | None) -> str:
    """Return the reason in a server's TLS alert, such as "certificate expired", or an empty string."""
    import ssl

    reason = error.reason if isinstance(error, ssl.SSLError) else None
    return (reason or "").partition("_ALERT_")[2].replace("_", " ").lower()


def may_be_http2(first: bytes) -> bool:
    """Return whether `first` may be the start of a server's SETTINGS frame, cut off by a broken connection."""
    return first[:1] in (b"", b"\x00") and first[3:4] in (b"", b"\x04")


def is_tls_record(first: bytes) -> bool:
    """Return whether a peer's first bytes are a TLS handshake or alert."""
    return first[:1] in (b"\x15", b"\x16") and first[1:2] in (b"\x03", b"")


def is_http1_request(first: bytes) -> bool:
    """Return whether a client's first bytes are an HTTP/1 request."""
    return first.startswith(_METHODS)


def _is_hang_up(error: BaseException) -> bool:
    """Return whether the peer ended a TLS handshake without giving a reason."""
    import ssl

    if isinstance(error, (ConnectionResetError, BrokenPipeError, EOFError, ssl.SSLEOFError)):
        return True
    return isinstance(error, ssl.SSLError) and getattr(error, "reason", None) in (None, "UNEXPECTED_EOF_WHILE_READING")


def explain_connect_error(address: str, error: BaseException, tls: bool) -> ConnectFailed:
    """Turn an exception of `Runtime.connect` into an error that names the address, the cause and the remedy."""
    import ssl

    if isinstance(error, TimeoutError):
        what = "the TLS handshake" if tls else "connecting"
        return ConnectFailed(f"{address}: {what} timed out", reason="timeout")
    if isinstance(error, ssl.SSLCertVerificationError):
        text = getattr(error, "verify_message", "") or error.reason or "refused"
        return ConnectFailed(f"{address}: the server's certificate was rejected: {text}", reason="tls")
    if tls and _is_hang_up(error):
        # A proxy in front of a dead server does this too, so it proves no wrong setting, and a retry may succeed.
        text = "the server ended the TLS handshake: is it down behind a proxy, or is it a plaintext port?"
        return ConnectFailed(f"{address}: {text}")
    if isinstance(error, ssl.SSLError):
        reason = error.reason
        if reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"):
            text = "this client uses TLS, but the server does not seem to: is it a plaintext port?"
        else:
            text = f"the TLS handshake failed: {reason}"
        return ConnectFailed(f"{address}: {text}", reason="tls")
    if isinstance(error, ConnectionRefusedError):
        # Each event loop words this error differently.
        return ConnectFailed(f"{address}: connection refused")
    return ConnectFailed(f"{address}: {error}" if str(error) else f"{address}: {type(error).__name__}")
