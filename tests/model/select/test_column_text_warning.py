"""A user's text can look like a formatted column, so an update only warns of it."""

from dataclasses import dataclass

import pytest

from pytikv.model import Table


@dataclass
class User:
    id: int
    name: str


users = Table("text_user", User, key="id")
UPDATES = [
    lambda db: users.update(db, 1, name=f"{users.c.name}!"),
    lambda db: db.run(lambda txn: users.update(txn, 1, name=f"{users.c.name}!")),
    lambda db: users.select(id=1).backfill(db, lambda _: {"name": f"{users.c.name}!"}),
]


def test_all_clients_warn_without_the_text_and_store_it(new_place):
    with new_place().connect() as db:
        for update in UPDATES:
            users.put(db, User(1, "Ada"))
            with pytest.warns(UserWarning, match="in an f-string") as caught:
                update(db)
            assert [(one.filename, "c.name" in str(one.message)) for one in caught] == [(__file__, False)]
            assert users.get(db, 1).name == "c.name!"
            users.put(db, User(1, "Ada"))
            with pytest.warns(UserWarning, match="in an f-string"):
                update(db.with_options(strict=False))
            assert users.get(db, 1).name == "c.name!"
        assert users.update(db, 1, name="eric.name, c.id").name == "eric.name, c.id"
