"""The way to a store, as text: its address, or ``ADDRESS via FORWARDER`` if another store passes the requests on.

A way is used like an address, so it has its own connections. These lead to the forwarder, and each of their streams
names the store in a header.

Source: TiKV src/server/proxy.rs.
"""

from typing import Final

FORWARDED_HOST: Final = b"tikv-forwarded-host"
_VIA: Final = " via "


def join_way(address: str, forwarder: str) -> str:
    """Return the way to `address` through `forwarder`, or the direct way if `forwarder` is empty."""
    return address + _VIA + forwarder if forwarder else address


def split_way(way: str) -> tuple[str, str]:
    """Return the store's address and the forwarder's, which is empty for the direct way."""
    address, _, forwarder = way.partition(_VIA)
    return address, forwarder
