"""Certificates for a local cluster with TLS: a certificate authority, and one certificate for all servers and clients.

Needs the package cryptography from the extra ``cluster``. The authority's key is not stored, so no further certificates
can be signed.
"""

import datetime
import ipaddress
import os
from pathlib import Path
from typing import Final

from pytikv.cluster.errors import ClusterError

_YEARS: Final = 10


def certificate_files(folder: str) -> dict[str, str]:
    """Return the paths of `ca`, `cert` and `key`, or an empty dict if `folder` is empty."""
    return {name: os.path.join(folder, f"{name}.pem") for name in ("ca", "cert", "key")} if folder else {}


def write_certificates(folder: str) -> None:
    """Write `ca.pem`, `cert.pem` and `key.pem` if they do not exist. Raises ClusterError without cryptography."""
    paths = {name: Path(path) for name, path in certificate_files(folder).items()}
    if all(path.exists() for path in paths.values()):
        return
    try:
        from cryptography import x509
        from cryptography.hazmat.primitives import hashes, serialization
        from cryptography.hazmat.primitives.asymmetric import ec
        from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
    except ImportError:
        raise ClusterError("a cluster with TLS needs cryptography: pip install 'pytikv[cluster]'") from None

    def builder(name: str, issuer: str, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        names = [x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, one)]) for one in (name, issuer)]
        return (
            x509.CertificateBuilder(names[1], names[0], key.public_key(), x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=365 * _YEARS))
        )

    authority, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    issuer = "pytikv local cluster"
    signs = x509.KeyUsage(True, False, False, False, False, True, True, False, False)
    ca = builder(issuer, issuer, authority).add_extension(x509.BasicConstraints(True, None), True)
    own_id = x509.SubjectKeyIdentifier.from_public_key(authority.public_key())
    hosts = [x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]
    uses = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    cert = (
        builder("localhost", issuer, key)
        .add_extension(x509.SubjectAlternativeName(hosts), False)
        .add_extension(x509.ExtendedKeyUsage(uses), False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own_id), False)
    )
    pem = serialization.Encoding.PEM
    private = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ca = ca.add_extension(signs, True).add_extension(own_id, False)
    texts = {
        "ca": ca.sign(authority, hashes.SHA256()).public_bytes(pem),
        "cert": cert.sign(authority, hashes.SHA256()).public_bytes(pem),
        "key": key.private_bytes(pem, *private),
    }
    os.makedirs(folder, mode=0o700, exist_ok=True)
    for name, text in texts.items():
        paths[name].write_bytes(text)
        paths[name].chmod(0o600)
