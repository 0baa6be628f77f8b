"""The names under which PD stores GC barriers.

PD has one list of barriers for all keyspaces, and the same program often runs in several of them. So a name that a
user gives is stored as `NAME@KEYSPACE`. A keyspace's name has no `@`, so two such names never collide.
"""


class StoredName(str):
    """A barrier's name exactly as PD stores it. The names of pytikv's own barriers are unique in the cluster."""

    __slots__ = ()


def stored_name(name: str, keyspace: str | None) -> str:
    """Return the name in PD of the barrier that a client of `keyspace` calls `name`."""
    return str(name) if isinstance(name, StoredName) else f"{name}@{keyspace or 'DEFAULT'}"
