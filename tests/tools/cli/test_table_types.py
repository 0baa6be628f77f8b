"""`pytikv table types`. What the checkers make of its module is tested by `make type`, in `tests/project/typing`."""

import ast
import importlib
import subprocess
import sys
import typing
from collections.abc import Iterator
from pathlib import Path

import pytest

import pytikv
from pytikv.model import Column, Condition, Select, Table
from tests.support.command_line import Run
from tests.support.paths import ROOT

TABLES = """
import dataclasses, enum, pathlib, typing
import pydantic
from typing_extensions import TypeAliasType, TypedDict
from pytikv.model import Table

def local():
    @dataclasses.dataclass
    class Hidden:
        depth: int
    return Hidden

Names = TypeAliasType("Names", list[str] | None)
Color = enum.Enum("Color", {"RED": "red"})
Mode = enum.Flag("Mode", "READ WRITE")
Mail = TypedDict("Mail", {"from": str, "reply-to": str, "to": str})

class User(pydantic.BaseModel):
    id: int
    age: int

users = Table("user_with_types", User, key="id")
"""
WRITE = ("table", "types", "--tables", "typed_app.tables", "--out", "typed_app/typed.py")


def forget(package: str) -> None:
    for name in [name for name in sys.modules if name.partition(".")[0] == package]:
        del sys.modules[name]
    importlib.invalidate_caches()


def declare(text: str) -> None:
    Path("typed_app/tables.py").write_text(text)
    forget("typed_app")


@pytest.fixture
def out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The place of the module, in a package with `TABLES` in the working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    Path("typed_app").mkdir()
    Path("typed_app/__init__.py").touch()
    declare(TABLES)
    yield Path("typed_app/typed.py")
    forget("typed_app")


@pytest.mark.parametrize("module", ["typed_app.typed", "typed_app.inner.typed"])
def test_the_module_has_the_declared_tables(run: Run, out: Path, module: str) -> None:
    Path("typed_app/inner").mkdir()
    file = str(Path(*module.split("."))) + ".py"
    assert run(*WRITE[:-1], file, "--json").json() == {"file": file, "state": "written", "tables": ["users"]}
    importlib.invalidate_caches()
    typed = importlib.import_module(module)
    assert typed.users is sys.modules["typed_app.tables"].users
    assert isinstance(typed.users.select(), typed.UsersSelect)
    assert typed.UsersChanges(age=3) == {"age": 3}


@pytest.mark.parametrize(("old", "new"), [("age: int", "age: str"), ("age:", "years:"), ("users =", "people =")])
def test_check_finds_a_stale_module(run: Run, out: Path, old: str, new: str) -> None:
    def check() -> tuple[int, str]:
        done = run(*WRITE, "--check", "--json")
        return done.code, done.json()["state"]

    assert check() == check() == (1, "missing")
    run(*WRITE)
    assert check() == (0, "current")
    declare(TABLES.replace(old, new))
    assert check() == check() == (1, "stale")
    run(*WRITE)
    assert check() == (0, "current")


def test_neither_formatters_nor_the_form_of_the_option_make_it_stale(run: Run, out: Path) -> None:
    run(*WRITE)
    out.write_text(ast.unparse(ast.parse(out.read_text().replace("Returning, Select", "Select, Returning"))))
    for tables in ("typed_app/tables.py", "typed_app.tables:users"):
        assert run("table", "types", "--tables", tables, "--out", str(out.resolve()), "--check").code == 0


def test_a_stale_module_that_the_package_imports_can_be_replaced(run: Run, out: Path) -> None:
    run(*WRITE)
    Path("typed_app/__init__.py").write_text("from .typed import people")
    declare(TABLES.replace("users =", "people =").replace("User", "Person"))
    assert run(*WRITE, "--json").json()["tables"] == ["people"]


@pytest.mark.parametrize(
    ("hint", "column"),
    [
        ("typing.Optional['int']", "TypedColumn[int | None]"),
        ("typing.Final[int]", "TypedColumn[int]"),
        ("typing.TypeVar('T')", "TypedColumn[Any]"),
        ("typing.Literal[Color.RED]", "TypedColumn[Literal[Color.RED], Literal['red'] | Literal[Color.RED]]"),
        ("pathlib.Path", "TypedColumn[Path]"),
        ("Mode", "TypedColumn[Mode, Mode | int]"),
        ("Names", "CollectionColumn[list[str] | None, str]"),
        ("tuple[int, ...]", "CollectionColumn[tuple[int, ...], int]"),
        ("typing.Sequence[Color]", "CollectionColumn[Sequence[Color], Color | Literal['red']]"),
        ("local()", "HiddenColumn[Any, Any]"),
        ("Mail", "MailColumn[Mail, Mail]"),
    ],
)
def test_the_column_of_a_type(run: Run, out: Path, hint: str, column: str) -> None:
    declare(TABLES.replace("age: int", f"age: {hint}"))
    assert run(*WRITE).err == ""
    assert f"age: {column}\n" in ast.unparse(ast.parse(out.read_text()))


@pytest.mark.parametrize(
    ("hint", "change"),
    [
        ("list[str]", "list[str]"),
        ("list[Color] | None", "list[Any] | None"),
        ("dict[str, list[Mode]]", "dict[Any, Any]"),
        ("typing.Optional['User']", "Mapping[str, Any] | User | None"),
        ("Mail", "Mail"),
    ],
)
def test_the_change_of_a_type(run: Run, out: Path, hint: str, change: str) -> None:
    declare(TABLES.replace("age: int", f"age: {hint}"))
    assert run(*WRITE).err == ""
    assert f"age: Change[{change}]\n" in out.read_text()


def declare_second_module(variable: str) -> None:
    Path("pyproject.toml").write_text('[tool.pytikv]\ntables = ["typed_app/tables.py", "typed_app.hr.tables"]')
    Path("typed_app/hr").mkdir()
    text = f"from ..tables import *\n{variable} = Table('staff_with_types', User, key='id')"
    Path("typed_app/hr/tables.py").write_text(text)


def test_the_project_names_the_modules(run: Run, out: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    declare_second_module("staff")
    monkeypatch.chdir("typed_app/hr")
    assert run("table", "types", "--out", "../typed.py", "--json").json()["tables"] == ["users", "staff"]
    importlib.invalidate_caches()
    typed = importlib.import_module("typed_app.typed")
    assert (typed.users.name, typed.staff.name) == ("user_with_types", "staff_with_types")


@pytest.mark.long
def test_two_tables_cannot_share_a_variable(run: Run, out: Path) -> None:
    declare_second_module("users")
    done = run("table", "types", "--out", str(out))
    assert done.code == 2
    assert "typed_app.tables.users and typed_app.hr.tables.users are different tables" in done.err
    assert run("--tables", "typed_app.tables", "table", "types", "--out", str(out)).code == 0


def test_a_plain_folder_is_not_taken_for_a_package(run: Run, out: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("typed_app/__init__.py").unlink()
    done = run("table", "types", "--tables", "typed_app/tables.py", "--out", str(out))
    assert done.code == 2
    assert "--tables typed_app.tables" in done.err
    run(*WRITE)
    assert "    from . import tables as _tables" in out.read_text()

    monkeypatch.chdir("typed_app")
    run("table", "types", "--tables", "tables.py", "--out", "typed.py")
    forget("tables")
    assert "    import tables as _tables" in Path("typed.py").read_text()


def test_the_module_of_a_package_is_no_package(run: Run, out: Path) -> None:
    Path("typed_app/__init__.py").write_text(TABLES)
    run("table", "types", "--tables", "typed_app/__init__.py", "--out", str(out))
    importlib.invalidate_caches()
    assert not hasattr(importlib.import_module("typed_app.typed"), "__path__")


def test_a_table_does_not_hide_a_type(run: Run, out: Path) -> None:
    declare(TABLES + "list = Select = users\n")
    run(*WRITE)
    assert "-> list2[User]" in out.read_text()
    assert "class _UsersSelect(Select2[User])" in out.read_text()


@pytest.mark.parametrize(
    ("file", "error"),
    [
        ("typed_app/tables.py", "was not generated by this command"),
        ("typed_app", "is not a valid file name for a module"),
        ("my-types.py", "is not a valid file name for a module"),
        ("nowhere/typed.py", "the folder nowhere does not exist"),
    ],
)
def test_a_wrong_file_is_refused(run: Run, out: Path, file: str, error: str) -> None:
    done = run(*WRITE[:-1], file)
    assert done.code == 2
    assert error in done.err
    assert Path("typed_app/tables.py").read_text() == TABLES


def test_a_table_needs_a_variable(run: Run, out: Path) -> None:
    declare(TABLES + "ALL = [users]\ndel users\n")
    done = run("table", "types", "--tables", "typed_app.tables:ALL", "--out", str(out))
    assert done.code == 2
    assert "no variable for table 'user_with_types'" in done.err


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("tables", ["examples/shop/tables.py", "tests/project/typing/tables/declared.py"])
def test_our_own_modules_are_current(tables: str) -> None:
    # In this process, the shop's tables could contradict those of other tests.
    words = ["pytikv", "table", "types", "--tables", tables, "--out", str(Path(tables).with_name("typed.py"))]
    done = subprocess.run([sys.executable, "-m", *words, "--check"], cwd=ROOT, timeout=60)
    assert done.returncode == 0, f"run `{' '.join(words)}`"


@pytest.mark.long
def test_what_the_checkers_accept_also_runs() -> None:
    from tests.project.typing.tables import right

    assert all(isinstance(one, Condition) for one in right.conditions())
    assert isinstance(right.adults(), Select)
    assert isinstance(right.chosen_by_a_request("login"), Select)
    with pytikv.connect("embedded://:memory:") as db:
        db.run(right.records_from_dicts)


@pytest.mark.long
def test_an_editor_completes_the_columns(run: Run, out: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Jedi raises the limit when it is imported.
    limit = sys.getrecursionlimit()
    jedi = pytest.importorskip("jedi")
    sys.setrecursionlimit(limit)
    monkeypatch.setattr(jedi.settings, "cache_directory", str(Path.cwd()))
    run(*WRITE)
    script = jedi.Script("from typed_app.typed import users\nusers.c.", environment=jedi.InterpreterEnvironment())
    assert [one.name for one in script.complete() if not one.name.startswith("_")] == ["age", "id"]


def test_annotations_work_at_run_time() -> None:
    hints = [Column[int], Column[int, float], Select[int], Table[int]]
    assert list(map(typing.get_origin, hints)) == [Column, Column, Select, Table]


ODD = """
Kind = enum.Enum("Kind", {"from": 1, "a] if 1/0 else [b": 2})
Spaced = globals()["unit price"] = dataclasses.make_dataclass("unit price", [("net", int)])
Spaced.__module__ = __name__
fields = {"from": str, "unit price": Spaced, "\\N{MICRO SIGN}g": int, "kind": typing.Literal[tuple(Kind)]}
Odd = pydantic.create_model("Odd", id=(int, ...), **{name: (hint, ...) for name, hint in fields.items()})
odd = Table("odd_with_types", Odd, key="id")
"""


def test_names_that_python_cannot_spell_are_left_out(run: Run, out: Path) -> None:
    declare(TABLES + ODD)
    assert run(*WRITE).code == 0
    text = out.read_text()
    ast.parse(text)
    assert [word for word in ("1/0", "unit price", "Kind.from", "\N{MICRO SIGN}g") if word in text] == []

    declare(f"{TABLES}globals()['a; b'] = Table('other_with_types', User, key='id')")
    refused = run(*WRITE)
    assert (refused.code, "cannot be imported by name" in refused.err, out.read_text()) == (2, True, text)
