"""The class and the rows that the tests of expressions share."""

import dataclasses
import enum

from pytikv.model import Index, columns


class Role(enum.Enum):
    GUEST = "Guest"
    ADMIN = "Admin"


@dataclasses.dataclass
class Address:
    city: str
    length: int = 0

    @property
    def label(self) -> str:
        return self.city.title()


@dataclasses.dataclass
class User:
    id: int
    email: str
    deleted: int | None = None
    credit: int | None = 0
    spent: int = 0
    role: Role = Role.GUEST
    address: Address | None = None
    tags: list[str] = dataclasses.field(default_factory=list)

    @property
    def domain(self) -> str:
        return self.email.partition("@")[2]


c = columns(User)
IS_LIVE = c.deleted == None  # noqa: E711
LOGIN = Index(c.email.lower(), where=IS_LIVE, name="login")

ANN = User(1, "Ann@X", credit=5, address=Address("Oslo", 3), tags=["a"])
OLD_ANN = User(2, "ANN@x", deleted=7, spent=2)
BOB = User(3, "bob@Straße", credit=20, role=Role.ADMIN, address=Address("BERN"), tags=["a", "b"])
USERS = [ANN, OLD_ANN, BOB]
