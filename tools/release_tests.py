"""Run the quick tests of a release against the present source, and list those that fail on public behaviour.

    python tools/release_tests.py 0.3.0 -n 2
    python tools/release_tests.py 0.3.0 --last-failed

Further arguments go to pytest. The tests run in `.cache/release-tests`, on a copy of `src`, so you can go on editing.

Tests also use private names, which may change. Their imports are rewritten to follow what has moved, and a test that
still fails on such a name is set aside. A name is private if neither the manual nor the recorded signatures of the
release have it. The tests in `tests/project` are left out, because they check the repository itself.
"""

from __future__ import annotations

import argparse
import ast
import collections
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree as ET

ROOT = Path(__file__).resolve().parent.parent

DOTTED_NAME = re.compile(r"\bpytikv(?:\.\w+)*")
DEFINITION = re.compile(r"^(?:class |def |async def )?(\w+)(?:[(:]| =)", re.MULTILINE)
CLASS = re.compile(r'^class (\w+).*:\n +"""(.*)', re.MULTILINE)
ERRORS_ABOUT_NAMES = [
    r"NameError: name '(\w+)'",
    r"has no attribute '(?!__)(\w+)'",
    r"module '(pytikv[\w.]*)'.* has no attribute",
    r"No module named '(pytikv[\w.]*)'",
    r"TypeError: (\w+)[\w.]*\(\) (?:got|missing|takes)",
]


def git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout


def commit_of(version: str) -> str:
    table = (ROOT / "docs/reference/compatibility.md").read_text()
    row = re.search(rf"^\| {re.escape(version)} \|.*`(\w+)`", table, re.MULTILINE)
    if row is None:
        sys.exit(f"docs/reference/compatibility.md lists no release {version}")
    return row[1]


def module_at(path: str) -> str:
    return path.removeprefix("src/").removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def renamed_modules(commit: str) -> dict[str, str]:
    lines = git("diff", "--find-renames=40%", "--diff-filter=R", "--name-status", commit, "--", "src").decode()
    return {module_at(old): module_at(new) for _, old, new in map(str.split, lines.splitlines())}


def joined_modules(commit: str) -> dict[str, str]:
    """Return for each deleted module the neighbour that now defines most of its names."""
    joined = {}
    for path in git("diff", "--no-renames", "--diff-filter=D", "--name-only", commit, "--", "src").decode().split():
        names = set(DEFINITION.findall(git("show", f"{commit}:{path}").decode()))
        neighbours = (ROOT / path).parent.glob("*.py")
        shared = {one: len(names.intersection(DEFINITION.findall(one.read_text()))) for one in neighbours}
        if shared and 2 * max(shared.values()) >= len(names) > 0:
            joined[module_at(path)] = module_at(max(shared, key=shared.__getitem__).relative_to(ROOT).as_posix())
    return joined


def renamed_classes(commit: str, modules: dict[str, str]) -> dict[str, str]:
    """Return the new names of classes, by their former dotted names. A renamed class has kept its docstring."""
    # A fixture of all tests patches this base class, which has become a part of its subclass.
    renamed = {"pytikv.wire.http2.input.Input": "Connection"}
    for path in git("diff", "--no-renames", "--diff-filter=DM", "--name-only", commit, "--", "src").decode().split():
        module = module_at(path)
        present = ROOT / "src" / f"{modules.get(module, module).replace('.', '/')}.py"
        if path.endswith(".py") and present.exists():
            names = {summary: name for name, summary in CLASS.findall(present.read_text())}
            former = CLASS.findall(git("show", f"{commit}:{path}").decode())
            renamed |= {f"{module}.{name}": names[summary] for name, summary in former if summary in names}
    return renamed


def defining_modules() -> dict[str, list[str]]:
    modules = collections.defaultdict(list)
    for path in ROOT.glob("src/**/*.py"):
        for name in set(DEFINITION.findall(path.read_text())):
            modules[name].append(module_at(path.relative_to(ROOT).as_posix()))
    return modules


def public_names(release: Path) -> set[str]:
    """Return the words and the dotted names in the manual and the recorded signatures of a release."""
    manual = [page for page in release.glob("docs/**/*.md") if page.parent.name not in ("design", "decisions")]
    text = "\n".join(path.read_text() for path in [*manual, *release.glob("tests/project/*signatures*")])
    return {*re.findall(r"\w+", text), *DOTTED_NAME.findall(text)}


def can_import(module: str, name: str) -> bool:
    try:
        return hasattr(__import__(module, fromlist=[name]), name)
    except ImportError:
        return False


@dataclass
class ImportRewriter:
    """Points the private imports of a test at the present source. A public import must work as it is."""

    public: set[str]
    renamed: dict[str, str]
    defined_in: dict[str, list[str]]
    classes: dict[str, str] = field(default_factory=dict)

    def rewrite(self, source: str) -> str:
        """Return the source with new imports and new targets of `monkeypatch`. Lines keep their numbers."""
        lines = source.split("\n")
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("pytikv."):
                statements = [self._statement(node.module, alias) for alias in node.names]
                first, *rest = range(node.lineno - 1, node.end_lineno or node.lineno)
                lines[first] = " " * node.col_offset + "; ".join(statements)
                for number in rest:
                    lines[number] = ""
        return re.sub(r'(?<=setattr\(")pytikv[\w.]+', self._target, "\n".join(lines))

    def _statement(self, module: str, alias: ast.alias) -> str:
        # A word of the manual may by chance be the name of a private module too.
        path = f"{module}.{alias.name}"
        is_moved = path in self.renamed and path not in self.public
        if module in self.public and alias.name in self.public and not is_moved:
            return f"from {module} import {ast.unparse(alias)}"
        for place, name in self._places(module, alias.name):
            if can_import(place, name):
                return f"from {place} import {name} as {alias.asname or alias.name}"
        # The name is gone. Without its import, only the tests that use it fail.
        return "pass"

    def _places(self, module: str, name: str) -> Iterator[tuple[str, str]]:
        if submodule := self.renamed.get(f"{module}.{name}"):
            package, _, new_name = submodule.rpartition(".")
            yield package, new_name
        yield module, name
        yield self.renamed.get(module, module), self.classes.get(f"{module}.{name}", name)
        # A helper of another module may have the same name by chance.
        if not name.startswith("_") and len(self.defined_in.get(name, [])) == 1:
            yield self.defined_in[name][0], name

    def _target(self, found: re.Match[str]) -> str:
        for old, new in self.renamed.items():
            if found[0].startswith(f"{old}."):
                return new + found[0].removeprefix(old)
        return found[0]


def prepare(commit: str, folder: Path) -> None:
    """Fill a folder with the files of a release, but with the present source."""
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], input=git("archive", commit), cwd=folder, check=True)
    shutil.rmtree(folder / "src")
    shutil.copytree(ROOT / "src", folder / "src")
    modules = renamed_modules(commit) | joined_modules(commit)
    rewriter = ImportRewriter(public_names(folder), modules, defining_modules(), renamed_classes(commit, modules))
    for path in folder.glob("tests/**/*.py"):
        path.write_text(rewriter.rewrite(path.read_text()))


def is_about_private_name(error: str, public: set[str]) -> bool:
    names = [name for pattern in ERRORS_ABOUT_NAMES for name in re.findall(pattern, error)]
    return any(name.startswith("_") or name not in public for name in names)


def verdicts(report: Path, public: set[str]) -> Iterator[tuple[str, str]]:
    """Yield the verdict on each test of a JUnit report, and a line that describes it."""
    for case in ET.parse(report).iter("testcase"):
        name = f"{case.get('classname')}::{case.get('name')}"
        problems = [*case.iter("failure"), *case.iter("error")]
        if not problems:
            yield "passed" if case.find("skipped") is None else "skipped", name
            continue
        errors = re.findall(r"^E +(.*)", problems[0].text or "", re.MULTILINE) or [problems[0].get("message", "")]
        verdict = "set aside" if is_about_private_name("\n".join(errors), public) else "failed"
        yield verdict, f"{name}: {errors[0][:200]}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("version")
    parser.add_argument("pytest_arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    folder = ROOT / ".cache/release-tests" / options.version
    prepare(commit_of(options.version), folder)

    report = folder / "report.xml"
    report.unlink(missing_ok=True)
    pytest = [sys.executable, "-m", "pytest", "-q", "--no-summary", "--tb=short", f"--junitxml={report}"]
    pytest += ["--ignore=tests/project", "--continue-on-collection-errors", *options.pytest_arguments]
    status = subprocess.call(pytest, cwd=folder, env=os.environ | {"PYTHONPATH": str(folder / "src")})
    # With any other status, pytest did not run the tests to their end.
    if status not in (0, 1):
        return status

    found = sorted(verdicts(report, public_names(folder)), reverse=True)
    for verdict, line in found:
        if verdict in ("set aside", "failed"):
            print(f"{verdict}: {line}")
    counts = collections.Counter(verdict for verdict, _ in found)
    print(", ".join(f"{count} {verdict}" for verdict, count in counts.items()), f"(tracebacks are in {report})")
    return 1 if counts["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
