"""Tables for `unconverted_rows.json`: rows whose keys and entries a release encoded from other values than it read.

To write the sample, run this file with the release: `python unconverted_rows.py COMMIT`.
"""

import dataclasses
import datetime
import json
import sys
from decimal import Decimal
from pathlib import Path
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic

import pytikv
from pytikv.model import Table

SAMPLES = Path(__file__).with_suffix(".json")


@dataclasses.dataclass
class Account:
    id: int
    opened: datetime.datetime
    cents: int

    @property
    def balance(self) -> Decimal:
        return Decimal(self.cents) / 100 or 0

    @property
    def review(self) -> datetime.datetime:
        return self.opened + datetime.timedelta(days=30)

    @property
    def half(self) -> int:
        return self.cents / 2


@dataclasses.dataclass
class Tile:
    corner: tuple[float, float]
    name: str
    rev: int = 0

    def __post_init__(self):
        self.corner = (round(self.corner[0]), round(self.corner[1]))


@dataclasses.dataclass
class Owned[T]:
    owner: T


@pydantic.dataclasses.dataclass
class Host(Owned[UUID]):
    id: int
    key: pydantic.Base64Bytes
    port: int = pydantic.Field(default=22, gt=0)
    state: str = dataclasses.field(init=False, default="new")


class Route(pydantic.BaseModel):
    id: int
    via: pydantic.IPvAnyAddress


accounts = Table("account", Account, key="id", index=["balance", "review"])
halves = Table("half", Account, key="id", index=["half"])
tiles = Table("tile", Tile, key="corner", unique=["name"], revision="rev")
hosts = Table("host", Host, key="id", index=["owner"])
routes = Table("route", Route, key="id")
TABLES = [accounts, halves, tiles, hosts, routes]

OPENED = datetime.datetime(2026, 3, 15, 12, tzinfo=ZoneInfo("Europe/Berlin"))
HOST = Host(UUID(int=1), 1, b"/w==")
HOST.state = "up"

if __name__ == "__main__":
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        accounts.put_many(db, [Account(1, OPENED, 0), Account(2, OPENED.astimezone(datetime.UTC), -50)])
        halves.put_many(db, [Account(1, OPENED, 5), Account(2, OPENED, 8)])
        tiles.put_many(db, [Tile((52.2, 13.4), "a"), Tile((1, 2), "b")])
        hosts.put(db, HOST)
        routes.put(db, Route(id=1, via="10.0.0.1"))
        pairs = {key.hex(): value.hex() for key, value in db.snapshot().scan()}
    SAMPLES.write_text(json.dumps({sys.argv[1]: pairs}, indent=1) + "\n")
