"""The files in `locks/` have what `pyproject.toml` asks for. If not, run `python tools/lock.py`."""

import re
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.paths import ROOT

PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
LISTS = {"extra": PYPROJECT["project"]["optional-dependencies"], "group": PYPROJECT["dependency-groups"]}


def pins_in(lock):
    return set(re.findall(r"^([\w-]+)==(\S+)", lock.read_text(), re.MULTILINE))


def requirements(entries):
    """Yield the requirements of a list, with those of the groups and extras that it names."""
    for entry in entries:
        if isinstance(entry, dict):
            yield from requirements(LISTS["group"][entry["include-group"]])
        elif entry.startswith("pytikv["):
            for extra in Requirement(entry).extras:
                yield from requirements(LISTS["extra"][extra])
        else:
            yield Requirement(entry)


@pytest.mark.parametrize("lock", sorted(ROOT.glob("locks/*.txt")), ids=lambda path: path.name)
def test_a_lock_meets_its_requirements_with_the_versions_of_the_whole_lock(lock):
    pins = pins_in(lock)
    assert pins <= pins_in(ROOT / "locks" / "dev.txt")
    entries = list(PYPROJECT["project"]["dependencies"])
    for kind, name in re.findall(r"--(extra|group) (\S+)", lock.read_text()):
        entries += LISTS[kind][name]
    for wanted in requirements(entries):
        versions = [version for name, version in pins if name == canonicalize_name(wanted.name)]
        assert versions, wanted
        assert all(version in wanted.specifier for version in versions), wanted
