"""No update of a strict client stores the text of a column."""

from dataclasses import dataclass

import pytest

from pytikv.model import RowError, Table


@dataclass
class User:
    id: int
    name: str


users = Table("text_user", User, key="id")
UPDATES = [
    lambda db: users.update(db, 1, name=f"{users.c.name}!"),
    lambda db: db.run(lambda txn: users.update(txn, 1, name=f"{users.c.name}!")),
    lambda db: users.update_where(db, {"name": f"{users.c.name}!"}, id=1),
]


def test_other_clients_warn_and_store_it(new_place):
    with new_place().connect(strict=True) as db:
        for update in UPDATES:
            users.put(db, User(1, "Ada"))
            with pytest.raises(RowError, match="in an f-string"):
                update(db)
            assert users.get(db, 1).name == "Ada"
            with pytest.warns(UserWarning, match="in an f-string"):
                update(db.with_options(strict=False, isolation="SI"))
            assert users.get(db, 1).name == "c.name!"
        assert users.update(db, 1, name="eric.name, c.id").name == "eric.name, c.id"
