"""A case that restores a backup of N rows into a new keyspace. It also runs with older versions."""

import sys
import uuid

import loop

from pytikv.backup import restore
from pytikv.client.keyspaces import create_keyspace


def cases(url: str, folder: str) -> dict[str, loop.Case]:
    """Return the case."""

    def run(n: int) -> None:
        keyspace, _ = create_keyspace(url, uuid.uuid4().hex)
        assert restore(folder, f"{url}/{keyspace.name}").pairs > n

    return {"restore": run}


if __name__ == "__main__":
    loop.serve(cases(sys.argv[1], sys.argv[2]))
