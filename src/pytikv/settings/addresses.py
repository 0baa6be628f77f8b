"""The option `addresses`, which maps the addresses that a cluster advertises to those that this machine can reach.

A key is ``host:port``, ``host`` or ``*``, and the most specific key wins. A value is ``host:port``, or ``host`` to keep
the port. An address is mapped once; the result is not looked up again.
"""

from typing import Any, Final

from pytikv.codec.address import join_address
from pytikv.errors import ConfigError
from pytikv.settings import kinds

Addresses = tuple[tuple[str, str], ...]

_ANY_HOST: Final = "*"
_NO_PORT: Final = 0
_ALLOWED: Final = "addresses such as 'tikv0:20160=127.0.0.1:20161,pd0=127.0.0.1' or {'*': '127.0.0.1'}"


def _read(name: str, value: Any) -> Addresses:
    found: dict[str, str] = {}
    for advertised, reachable in kinds.pairs(name, value, _ALLOWED):
        key = advertised if advertised == _ANY_HOST else _normal(name, advertised)
        if key in found:
            raise ConfigError(f"option {name!r} maps {key!r} twice")
        found[key] = _normal(name, reachable)
    return tuple(found.items())


addresses_kind: Final = kinds.Kind(_ALLOWED, _read)


def _normal(name: str, address: str) -> str:
    try:
        return _join(*_split(address, _NO_PORT))
    except ConfigError as error:
        raise ConfigError(f"option {name!r} takes host or host:port, without a scheme: {error}") from None


def _split(address: str, default_port: int) -> tuple[str, int]:
    from pytikv.settings.url import split_endpoint

    return split_endpoint(address, default_port)


def _join(host: str, port: int) -> str:
    # Host names are not case-sensitive.
    return join_address(host.lower(), port).removesuffix(f":{_NO_PORT}")


def locate(addresses: Addresses, host: str, port: int) -> tuple[str, int]:
    """Return the host and port at which this machine reaches an advertised address.

    >>> locate((("pd0", "127.0.0.1"),), "pd0", 2379)
    ('127.0.0.1', 2379)
    """
    mapped = dict(addresses)
    for key in (_join(host, port), _join(host, _NO_PORT), _ANY_HOST):
        if key in mapped:
            return _split(mapped[key], port)
    return host, port


def advice(addresses: Addresses, given: tuple[str, ...], host: str, port: int) -> str:
    """Return what to say about an address that was never reached, or "". `given`: the endpoints in the URL."""
    address = join_address(host, port)
    located = locate(addresses, host, port)
    if located != (host, port):
        return f"the option addresses maps it to {join_address(*located)}"
    if address in given:
        return ""
    return f"the cluster advertises it; if it has another address here, set addresses={address}=HOST:PORT in the URL"
