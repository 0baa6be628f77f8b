"""Whoever follows the README or a guide has all that its examples need: the packages, and a store with API v2."""

import ast
import re
import sys
import tomllib
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.paths import ROOT

README = (ROOT / "README.md").read_text("utf-8")
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
EXTRAS = re.compile(r"(?:pytikv|\"\.)\[([a-z0-9,]+)\]")
OF_THE_USER = {"paramiko", "pydantic", "pydantic_core", "pytest"}
"""pytikv imports these only for a user who has them: for SFTP, for a model of pydantic, and as a plugin."""


def needed(requirements, extra=""):
    """Return the requirements of a distribution that apply with an extra."""
    parsed = map(Requirement, requirements)
    return [one for one in parsed if one.marker is None or one.marker.evaluate({"extra": extra})]


def installed_by(extras):
    """Return the pairs of distribution and extra that `pip install pytikv[extras]` brings."""
    found, todo = set(), [Requirement(f"pytikv[{extras}]")]
    while todo:
        requirement = todo.pop()
        name = canonicalize_name(requirement.name)
        for extra in {"", *requirement.extras}:
            if (name, extra) in found:
                continue
            found.add((name, extra))
            if name == "pytikv":
                todo += needed(PROJECT["optional-dependencies"][extra] if extra else PROJECT["dependencies"])
            else:
                todo += needed(metadata.requires(name) or (), extra)
    return found


def imports(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            yield node.module.partition(".")[0]


def missing_from(extras, modules):
    """Return the modules that `pip install pytikv[extras]` does not bring."""
    homes, names = metadata.packages_distributions(), {name for name, _ in installed_by(extras)}
    others = modules - sys.stdlib_module_names - {"pytikv"}
    return {module for module in others if names.isdisjoint(map(canonicalize_name, homes[module]))}


@pytest.mark.long
def test_the_readme_first_installs_what_a_service_and_its_examples_need():
    first = EXTRAS.search(README)[1]
    examples = re.findall(r"^```python\b.*?\n(.*?)^```", README, re.MULTILINE | re.DOTALL)
    modules = {module for example in examples for module in imports(example)}
    assert missing_from(first, modules | {"msgspec", "typer"}) == set()
    assert len({name for name, _ in installed_by(first)}) <= 20


def test_the_extra_server_brings_what_writes_the_configuration_of_a_local_cluster():
    assert "tomli-w" in {name for name, _ in installed_by("server")}


@pytest.mark.long
def test_the_extra_all_brings_what_any_part_needs():
    source = "\n".join(path.read_text("utf-8") for path in (ROOT / "src").rglob("*.py") if "_pb2" not in path.name)
    asked_for = {extra for names in EXTRAS.findall(source) for extra in names.split(",")}
    assert {"demo", "backup", "arrow"} <= asked_for
    assert asked_for - {extra for name, extra in installed_by("all") if name == "pytikv"} == set()
    statements = re.findall(r"^ *(?:import (\w+)[\w.]*(?: as \w+)?(?:$|  #)|from (\w+)[\w.]* import )", source, re.M)
    imported = {plain or partial for plain, partial in statements}
    assert missing_from("all", imported - OF_THE_USER) == set()


def test_examples_start_servers_with_api_v2():
    """The default is API v1, but the embedded store has v2. With v1, more than the URL would change."""
    start = re.compile(r"^(?:\$ )?pytikv (?:serve|cluster up)\b(?!.*--api-version|.*--keyspace).*", re.MULTILINE)
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.md")]
    found = [
        f"{page.relative_to(ROOT)}: {command}"
        for page in pages
        for block in re.findall(r"^```(?:console|sh)\b.*?^```", page.read_text("utf-8"), re.MULTILINE | re.DOTALL)
        for command in start.findall(block)
    ]
    assert found == []
