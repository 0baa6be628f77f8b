"""Check the names of counters, sequences, leases and logs."""

from pytikv.errors import WrongType
from pytikv.model.storage.layout import object_key


def name_key(kind: str, name: str, prefix: bytes) -> bytes:
    """Return the key prefix of the counter, sequence, lease or log `name`. Raises WrongType for bad arguments."""
    if not isinstance(name, str) or not name:
        raise WrongType(f"the name of a {kind} must be a non-empty str, not {name!r}")
    if not isinstance(prefix, bytes):
        raise WrongType(f"prefix must be bytes, not {type(prefix).__name__}")
    return object_key(kind, name, prefix)
