"""Classes of the samples in `tests/model/binding/automatic`, which have fingerprints of this code. Do not edit."""

import dataclasses
import datetime
from dataclasses import dataclass

from pytikv.model import Ref, Table


@dataclasses.dataclass
class Lowered:
    id: int
    name: str = ""

    def __post_init__(self):
        self.name = self.name.lower()


@dataclasses.dataclass
class Checked:
    id: int
    name: str = ""
    age: int = 0

    def __post_init__(self):
        if self.id < 0:
            raise ValueError(self.id)


def release(tier):
    """Return the tables of the release in which teams have this default."""

    @dataclass
    class Team:
        id: int
        name: str
        plan: str = tier

        def __post_init__(self):
            self.name = self.name.strip()

    @dataclass
    class Member:
        id: int
        team: int
        saved: datetime.datetime | None = None

    teams = Table("sample_team", Team, key="id")
    return teams, Table("sample_member", Member, key="id", index=["team"], refs={"team": Ref(teams)}, updated="saved")
