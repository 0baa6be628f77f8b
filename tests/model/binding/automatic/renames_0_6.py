"""The tables of `renames_0_6.json`, whose classes have removed `renamed=`, with and without rewriting the rows first.

pytikv 0.6.0 printed the sample with `python -m tests.model.binding.automatic.renames_0_6`. Do not renew it.
"""

import contextlib
import json

import pytikv
from tests.model.binding.automatic.tables import pairs, table

RENAMED = {"renamed": {"mail": "email"}}


def without_rename(name):
    return table(name, email=str, options={"version": int(name == "rewritten")})


def write(db):
    from pytikv.model import SchemaError, apply

    for name in ("rewritten", "not-rewritten"):
        releases = [table(name, mail=str), table(name, email=str, options=RENAMED)]
        if name == "rewritten":
            releases.append(table(name, email=str, options={**RENAMED, "version": 1}))
        for key, one in enumerate([*releases, without_rename(name)]):
            one.put(db, one.cls(key, f"n{key}"))
            with contextlib.suppress(SchemaError):
                apply(db, [one])


if __name__ == "__main__":
    with pytikv.TransactionClient.connect("embedded://:memory:", strict=False) as client:
        write(client)
        print(json.dumps({key.hex(): value.hex() for key, value in pairs(client).items()}, indent=1))
