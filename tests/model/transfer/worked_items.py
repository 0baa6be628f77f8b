"""The table of the tests with workers. Their processes import this module, so it imports little."""

import dataclasses
import os
import signal

from pytikv.model import Table

created = None
"""A list that gets the id of each new item, if a test has set it."""


@dataclasses.dataclass
class Item:
    id: int
    name: str

    def __post_init__(self):
        if created is not None:
            created.append(self.id)
        if self.name == os.environ.get("FATAL_ITEM"):
            signal.raise_signal(signal.SIGKILL)


items = Table("worked_item", Item, key="id", unique=["name"])


def die_at(name):
    """Let this process be killed when it meets the item with a name."""
    os.environ["FATAL_ITEM"] = name
