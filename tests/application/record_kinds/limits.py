"""The variants of a table, and the documented limits that apply to each."""

import dataclasses
import functools
import re

from tests.support.paths import ROOT

PAGE = ROOT / "docs/reference/record-kinds.md"
KINDS = ("dataclass", "struct", "pydantic", "protobuf")
KEY_FORMATS = ("tuple", "text")
TRAITS = {*KINDS, "text keys", "JSON", "msgpack", "without the class"}
"""The terms that the column "applies to" may use."""


@dataclasses.dataclass(frozen=True)
class Variant:
    kind: str
    keys: str
    codec: str
    has_other_classes: bool = False
    """Whether the enum is an `IntEnum`, and pydantic's records are dataclasses. That must make no difference."""
    has_class: bool = True

    def __str__(self) -> str:
        return f"{self.name}, {self.keys} keys, codec {self.codec}"

    @property
    def name(self) -> str:
        return self.kind if self.has_class else f"{self.kind} without the class"

    @functools.cached_property
    def reflected(self) -> Variant:
        return dataclasses.replace(self, has_class=False)

    @functools.cached_property
    def limits(self) -> dict[str, bool]:
        """Whether each limit applies."""
        traits = {self.kind, f"{self.keys} keys", self.codec.replace("json", "JSON")}
        if not self.has_class:
            traits.add("without the class")
        return {name: any(needed <= traits for needed in choices) for name, choices in documented_limits().items()}


@functools.cache
def documented_limits() -> dict[str, list[set[str]]]:
    """Return the sets of traits with which a variant has each limit. "a and b, c" becomes `[{a, b}, {c}]`."""
    section = PAGE.read_text("utf-8").split("\n## Limits\n")[1].split("\n## ")[0]
    _header, *lines = re.findall(r"^\| (.+?) \| (.+?) \| .+ \|$", section, re.MULTILINE)
    return {name: [set(choice.split(" and ")) for choice in where.split(", ")] for name, where in lines}
