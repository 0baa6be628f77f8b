"""The tables of `renames_0_6.json`, whose classes have removed `renamed=`, with and without rewriting the rows first.

pytikv 0.6.0 printed the sample with `python -m tests.model.binding.automatic.renames_0_6`. Do not renew it.
"""

import contextlib
import json

import pytikv
from tests.model.binding.automatic.tables import pairs, table

TEXT = (str, "")
RENAMED = {"renamed": {"mail": "email"}}
NOT_REWRITTEN = ["refused", "sampled", "raised-with-removal"]
"""`apply` has refused the removal, or has accepted it because its sample had no old row."""


def without_rename(name):
    return table(name, email=TEXT, options={"version": int(name in ("rewritten", "raised-with-removal"))})


def write(db):
    from pytikv.model import SchemaError, apply

    for name in ("rewritten", *NOT_REWRITTEN):
        first, renamed = table(name, mail=TEXT), table(name, email=TEXT, options=RENAMED)
        first.put(db, first.cls(25, "old"))
        apply(db, [first])
        renamed.put_many(db, [renamed.cls(key, "new") for key in range(20, 31) if key != 25])
        apply(db, [renamed])
        if name == "rewritten":
            apply(db, [table(name, email=TEXT, options={**RENAMED, "version": 1})])
        with contextlib.suppress(SchemaError):
            apply(db, [without_rename(name)], sample=100 if name == "refused" else 2)


if __name__ == "__main__":
    with pytikv.TransactionClient.connect("embedded://:memory:", strict=False) as client:
        write(client)
        print(json.dumps({key.hex(): value.hex() for key, value in pairs(client).items()}, indent=1))
