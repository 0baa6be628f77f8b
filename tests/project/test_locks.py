"""The files in `locks/` have what `pyproject.toml` asks for. If not, run `python tools/lock.py`."""

import re
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.paths import ROOT

PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
LISTS = {"extra": PYPROJECT["project"]["optional-dependencies"], "group": PYPROJECT["dependency-groups"]}
OLDEST_PROTOBUF = ROOT / "locks" / "oldest-protobuf.txt"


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


@pytest.mark.parametrize("lock", sorted(set(ROOT.glob("locks/*.txt")) - {OLDEST_PROTOBUF}), ids=lambda path: path.name)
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


def test_the_oldest_accepted_protobuf_is_tested_and_can_import_the_generated_code():
    [(_, oldest)] = pins_in(OLDEST_PROTOBUF)
    assert f"protobuf>={oldest}" in PYPROJECT["project"]["dependencies"]
    # Generated code refuses a runtime that is older than its compiler.
    modules = [path.read_text() for path in ROOT.glob("src/pytikv/proto/*_pb2.py")]
    assert {re.search(r"# Protobuf Python Version: (\S+)", text)[1] for text in modules} == {oldest}


def test_pytikv_installs_beside_frameworks_that_require_protobuf_6():
    [protobuf] = [one for one in requirements(PYPROJECT["project"]["dependencies"]) if one.name == "protobuf"]
    # The oldest version that langgraph-api 0.20.8 accepts.
    assert "6.32.1" in protobuf.specifier


def test_the_extra_for_tracing_installs_beside_the_server_of_langgraph():
    [api] = requirements(LISTS["extra"]["tracing"])
    # The latest version that langgraph-api 0.20.8 accepts.
    assert "1.45.3" in api.specifier
