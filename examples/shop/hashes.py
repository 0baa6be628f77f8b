"""Hashes of passwords and tokens. The password functions are slow on purpose, so call them in a thread."""

import hashlib
import hmac
import secrets

COST = (2**14, 8, 5)
"""N, r and p of scrypt. Each hash records them, so they can be raised later."""


def hash_password(password: str) -> str:
    """Return a salted hash with its parameters."""
    return _scrypt(password, secrets.token_hex(16), *COST)


def is_password(password: str, stored: str | None) -> bool:
    """Check a password. This takes just as long if there is no such account, and `stored` is None."""
    if stored is None:
        hash_password(password)
        return False
    _, n, r, p, salt, _ = stored.split("$")
    return hmac.compare_digest(stored, _scrypt(password, salt, int(n), int(r), int(p)))


def hash_token(token: str) -> str:
    """Return the stored form of a token. A token is long and random, so a fast hash without a salt is enough."""
    return hashlib.sha256(token.encode()).hexdigest()


def _scrypt(password: str, salt: str, n: int, r: int, p: int) -> str:
    # JSON can contain half of a surrogate pair, which plain UTF-8 refuses.
    encoded = password.encode(errors="surrogatepass")
    digest = hashlib.scrypt(encoded, salt=bytes.fromhex(salt), n=n, r=r, p=p, maxmem=2**28, dklen=32)
    return f"scrypt${n}${r}${p}${salt}${digest.hex()}"
