"""Collect the servers' certificates. The client's connections do not keep them, so this opens sockets of its own."""

from __future__ import annotations

import base64
import datetime
import re
import socket
import ssl
from typing import Any, Final

from pytikv.rt.tls import TLS, load_client_tls, read_certificate
from pytikv.settings.url import is_loopback, split_endpoint
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.site import CannotCheck, Site

_HANDSHAKE_S: Final = 2.0
_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END", re.DOTALL)
# The two times of `Validity` in DER. Each is a UTCTime or a GeneralizedTime (RFC 5280, 4.1.2.5).
_VALIDITY: Final = re.compile(rb"\x30[\x1e\x20\x22](?:(?:\x17\x0d|\x18\x0f)(\d{12}|\d{14})Z){2}")


async def certificates(site: Site, deadline: float) -> ev.Certificates:
    """Read the certificates of all servers. Without TLS, list the hosts with unencrypted connections.

    If no client could connect, read only the certificates of the given PDs.
    """
    addresses, tls = list(site.target.endpoints), site.config.tls
    if site.cluster is not None or tls is None:
        cluster = site.need_cluster()
        metas = await cluster.pd.get_all_stores(deadline)
        addresses = list(dict.fromkeys([*cluster.pd.endpoints, *(meta.address for meta in metas)]))
    if tls is None:
        hosts = [address for address in addresses if not is_loopback(address)]
        return ev.Certificates(False, site.rt.time(), plaintext_hosts=tuple(hosts))
    timeout_s = min(_HANDSHAKE_S, deadline - site.rt.now())
    asked = await site.rt.gather(*(site.rt.run_blocking(_certificate, site, tls, one, timeout_s) for one in addresses))
    found = tuple(one for one in asked if one is not None)
    now = site.rt.time()
    own = expiry_of(await site.rt.run_blocking(read_certificate, tls))
    # An expired certificate may be the reason why no server responds.
    if not found and (own is None or own > now):
        raise CannotCheck("no server could be reached")
    return ev.Certificates(True, now, found, own_expires_at=own)


def expiry_of(content: bytes) -> float | None:
    """Return when the first certificate in a PEM file expires, which the ssl module tells only of a peer."""
    pem = _PEM.search(content)
    validity = None if pem is None else _VALIDITY.search(base64.b64decode(pem[1]))
    if validity is None:
        return None
    digits = validity[1].decode()
    # Years with two digits run from 1950 to 2049.
    if len(digits) == 12:
        digits = ("20" if digits < "50" else "19") + digits
    return datetime.datetime.strptime(digits + "+0000", "%Y%m%d%H%M%S%z").timestamp()


def _certificate(site: Site, tls: TLS, address: str, timeout_s: float) -> ev.Certificate | None:
    """Verify and return the certificate of an address, or None if it could not be reached. Blocks."""
    host, port = split_endpoint(address)
    # The context may be changed, because it is not shared.
    context = load_client_tls(tls).context()
    context.set_alpn_protocols(["http/1.1"])
    try:
        with (
            socket.create_connection(site.locate(host, port), timeout_s) as plain,
            context.wrap_socket(plain, server_hostname=site.config.tls_server_name or host) as encrypted,
        ):
            shown: Any = encrypted.getpeercert()
    except ssl.SSLCertVerificationError as error:
        return ev.Certificate(address, error=str(error))
    except OSError:
        # The port is unreachable, has no TLS, or requires a client certificate.
        return None
    names = tuple(name for _, name in shown.get("subjectAltName", ()))
    return ev.Certificate(address, ssl.cert_time_to_seconds(shown["notAfter"]), names)
