"""Encryption with age (age-encryption.org/v1). Encrypting takes only public keys, which age calls recipients.

No message shows the text of a key, because a user may have given a secret in the wrong place.
"""

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from pytikv.backup.plan.requests import Location
from pytikv.errors import ConfigError, InvalidArgument, WrongType

_SECRET: Final = "AGE-SECRET-KEY-"
_PUBLIC: Final = re.compile(r"\sAAAA[0-9A-Za-z+/]{40,}|age1[0-9a-z]{58}")
_MAX_IDENTITY_BYTES: Final = 1 << 20


def _pyrage() -> Any:
    try:
        import pyrage
    except ModuleNotFoundError:
        raise ConfigError('encrypted backups need pyrage: run pip install "pytikv[age]"') from None
    return pyrage


class Recipients:
    """The public keys to encrypt to, from age or SSH. Raises InvalidArgument, WrongType and ConfigError."""

    def __init__(self, given: str | Iterable[str]) -> None:
        texts = list(given) if isinstance(given, Iterable) and not isinstance(given, str) else [given]
        if not all(isinstance(text, str) for text in texts):
            raise WrongType("encrypt_to must be a recipient as a str, or a list of them")
        if not texts:
            raise InvalidArgument("encrypt_to is empty: name a recipient, or pass None for no encryption")
        self.texts = [text.strip() for text in texts]
        self._keys = [_recipient(text, number) for number, text in enumerate(self.texts, 1)]

    def __reduce__(self) -> tuple[Any, ...]:
        return Recipients, (self.texts,)

    def encrypt(self, data: bytes) -> bytes:
        """Encrypt `data` in the age format, so that the secret key of any recipient can decrypt it."""
        return bytes(_pyrage().encrypt(data, self._keys))


def _recipient(text: str, number: int) -> Any:
    age = _pyrage()
    if _SECRET in text.upper():
        raise InvalidArgument(f"recipient {number} is a secret identity: give its public key, which begins with age1")
    # The parser of SSH keys takes all that follows the first key for its comment.
    if len(_PUBLIC.findall(text)) > 1:
        raise InvalidArgument(f"recipient {number} has several public keys: give each one as a recipient of its own")
    try:
        return (age.ssh if text.startswith("ssh-") else age.x25519).Recipient.from_str(text)
    except age.RecipientError as error:
        raise InvalidArgument(
            f"recipient {number} is not a public key such as age1... or ssh-ed25519 ...: {error}"
        ) from None


class Identity:
    """The age or SSH secret keys that decrypt a backup, given as a file's path or as the key string itself.

    Raises InvalidArgument, WrongType and ConfigError.
    """

    def __init__(self, given: Location) -> None:
        if not isinstance(given, (str, os.PathLike)):
            raise WrongType(f"identity must be the path of a file, not {type(given).__name__}")
        text = os.fspath(given)
        is_key = _SECRET in text.upper() or "PRIVATE KEY" in text
        try:
            self._keys = _secret_keys(text.encode() if is_key else _read(text))
        except OSError as error:
            raise InvalidArgument(f"cannot read the identity file {text!r}: {error.strerror}") from None
        except ValueError, _pyrage().IdentityError:
            raise InvalidArgument(
                f"{'the identity' if is_key else text} is neither an age identity ({_SECRET}1...) "
                "nor a private SSH key without a passphrase"
            ) from None

    def decrypt(self, data: bytes) -> bytes:
        """Decrypt `data`. Raises ValueError if it is damaged, or was encrypted to other keys."""
        age = _pyrage()
        try:
            return bytes(age.decrypt(data, self._keys))
        except age.DecryptError as error:
            raise ValueError(f"it cannot be decrypted: {error}") from None


def _read(path: str) -> bytes:
    with Path(os.path.expanduser(path)).open("rb") as file:
        return file.read(_MAX_IDENTITY_BYTES)


def _secret_keys(data: bytes) -> list[Any]:
    age = _pyrage()
    if data.lstrip().startswith(b"-----BEGIN"):
        return [age.ssh.Identity.from_buffer(data)]
    lines = [line.strip() for line in data.decode().splitlines()]
    keys = [age.x25519.Identity.from_str(line) for line in lines if line and not line.startswith("#")]
    if not keys:
        raise ValueError("no key")
    return keys
