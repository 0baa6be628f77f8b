"""Rules for the source tree: imports, sizes of modules, paths, and the contents of the package."""

import ast
import importlib
import inspect
import re
from collections.abc import Iterator

import pytest

from tests.support.paths import ROOT

SOURCES = sorted(p for p in (ROOT / "src").rglob("*.py") if "_pb2" not in p.name)
MODULE_LINES_MAX = 800
FUNCTION_LINES_MAX = 70


def functions_in(node: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    """Yield the functions at any depth. Expressions contain none, and are most of a tree."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef):
            yield child
        if not isinstance(child, ast.expr):
            yield from functions_in(child)


def breaches_of(text: str) -> Iterator[str]:
    tree = ast.parse(text)
    if not ast.get_docstring(tree):
        yield "a module must start with a docstring"
    if (lines := text.count("\n")) > MODULE_LINES_MAX:
        yield f"the module has {lines} lines"
    for node in functions_in(tree):
        if (lines := node.end_lineno - node.lineno + 1) > FUNCTION_LINES_MAX:
            yield f"{node.name} has {lines} lines"


@pytest.mark.long
def test_sizes_and_docstrings() -> None:
    assert [
        f"{path.relative_to(ROOT)}: {text}" for path in SOURCES for text in breaches_of(path.read_text("utf-8"))
    ] == []


def test_each_breach_of_a_size_is_found() -> None:
    nested = "class A:\n try: pass\n except E:\n  async def f():\n" + "   pass\n" * MODULE_LINES_MAX
    assert list(breaches_of(nested)) == [
        "a module must start with a docstring",
        f"the module has {MODULE_LINES_MAX + 4} lines",
        f"f has {MODULE_LINES_MAX + 1} lines",
    ]


@pytest.mark.parametrize("package", ["pytikv", "pytikv.model", "pytikv.model.patterns"])
def test_the_methods_of_public_classes_have_docstrings(package) -> None:
    module = importlib.import_module(package)
    classes = [one for name in module.__all__ if inspect.isclass(one := getattr(module, name))]
    methods = [(cls, name) for cls in classes for name, _ in inspect.getmembers(cls, inspect.isfunction)]
    assert methods
    for cls, name in methods:
        assert name.startswith("_") or any(getattr(base, name).__doc__ for base in cls.__mro__ if name in vars(base))


def test_the_package_is_pure_python() -> None:
    kinds = {path.suffix for path in (ROOT / "src").rglob("*") if path.is_file() and "__pycache__" not in path.parts}
    assert not kinds & {".so", ".pyd", ".c", ".pyx", ".rs"}


def test_no_machine_paths() -> None:
    for path in [*SOURCES, *(ROOT / "docs").rglob("*.md"), ROOT / "README.md"]:
        assert not re.search(r"/work/|/root/", path.read_text("utf-8")), path


def test_each_ignore_for_a_type_checker_has_its_code_and_a_reason() -> None:
    ignore = re.compile(r"# *(type|pyright): *ignore")
    explained = re.compile(r"ignore\[[^]]+\] +(# (?!noqa|type:|pyright:)|\()\S")
    others = [path for folder in ("benchmarks", "examples", "tools") for path in (ROOT / folder).rglob("*.py")]
    bare = [
        f"{path.relative_to(ROOT)}:{number}"
        for path in [*SOURCES, *others]
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1)
        if ignore.search(line) and not explained.search(line)
    ]
    assert bare == [], "write it as `# type: ignore[code]  # reason`"


def test_the_tests_have_the_folders_of_the_source() -> None:
    others = ("application", "conformance", "interop", "project", "simulation", "support")
    folders = {path.parent.relative_to(ROOT / "tests") for path in (ROOT / "tests").rglob("test_*.py")}
    mirrored = [folder for folder in folders if not any(folder.is_relative_to(other) for other in others)]
    # A module with many tests may have a folder too.
    sources = [ROOT / "src" / "pytikv" / folder for folder in mirrored]
    assert [path for path in sources if not path.is_dir() and not path.with_suffix(".py").is_file()] == []
    assert [folder for folder in folders if not (ROOT / "tests" / folder / "__init__.py").exists()] == []


def test_the_tests_share_helpers_only_by_imports() -> None:
    unwanted = re.compile(r"^\s*sys\.path\b|^(async )?def (until|eventually|wait_until)\(", re.MULTILINE)
    found = [path.name for path in (ROOT / "tests").rglob("*.py") if unwanted.search(path.read_text("utf-8"))]
    assert found == ["waiting.py"]
