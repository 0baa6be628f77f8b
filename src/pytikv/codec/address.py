"""Network addresses as text: ``host:port``, with brackets around an IPv6 host."""

import ipaddress


def join_address(host: str, port: int) -> str:
    """Return ``host:port``, or ``[host]:port`` for an IPv6 host."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_address(address: str) -> tuple[str, int]:
    """Split ``host:port``, ``[::1]:port`` or ``:port`` into host and port. Raises ValueError.

    >>> split_address("[::1]:2379")
    ('::1', 2379)
    """
    host, colon, port = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(f"{address!r} is not host:port")
    if not colon or not port.isascii() or not port.isdigit() or int(port) > 65535:
        raise ValueError(f"{address!r} is not host:port")
    return host, int(port)


def is_loopback_host(host: str) -> bool:
    """Return whether a host is `localhost` or a loopback address. Names are not resolved."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
