"""Expressions pass through a migration file into the stored schema, and then bind a class that has none of them."""

import dataclasses

import pytest

from pytikv.model import CheckViolation, Index, Migrations, Table, UniqueViolation
from tests.model.expressions.users import ANN, BOB, IS_LIVE, LOGIN, USERS, Role, User, c


@dataclasses.dataclass
class View:
    id: int
    email: str
    spent: int = 0


@pytest.mark.long
def test_the_rules_of_a_migration_bind_a_view(db, tmp_path):
    migrations, first = Migrations(tmp_path), Table("user", User, key="id")
    migrations.make([first], "initial")
    migrations.apply(db)
    first.put_many(db, USERS)

    is_chosen = (c.role == Role.ADMIN) | (c.spent > c.address.length)
    cities = Index(c.address.city.casefold(), where=is_chosen)
    checks = {"credit": ~IS_LIVE | (c.spent <= c.credit)}
    users = Table("user", User, key="id", unique=[LOGIN], index=[cities], checks=checks)
    migrations.make([users], "rules")
    assert migrations.make([users], "nothing") is None
    migrations.apply(db, stopped=True)
    assert users.select(c.email.lower() == "ann@x", IS_LIVE).all(db) == [ANN]
    assert users.select(c.address.city.casefold() == "bern", role=Role.ADMIN).all(db) == [BOB]

    view = Table("user", View, key="id")
    with pytest.raises(UniqueViolation):
        view.update(db, 3, email="ANN@X")
    with pytest.raises(CheckViolation):
        view.update(db, 1, spent=6)
    view.update(db, 1, spent=4)
    assert users.select(is_chosen).order_by(c.address.city.casefold()).values("id").all(db) == [3, 1]
    assert not users.check(db).problems
