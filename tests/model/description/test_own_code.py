"""The program's own helpers count wherever it is installed, and what only concerns SQL or a library does not."""

import importlib
import itertools
import os
import pathlib
import subprocess
import sys

import pydantic
import pytest
import sqlmodel

from pytikv import TransactionClient
from pytikv.model import apply, plan
from pytikv.model.description.stored_form import digest_of
from pytikv.model.inferred.description.fingerprints import fingerprint
from pytikv.tools.cli.table.modules import find_table
from tests.model.inferred.changed_tables import assert_refused, db, running
from tests.support.releases import environment_of

__all__ = ["db"]

MODELS = """\
from pydantic import BaseModel, field_validator
from pytikv.model import Table
{top}
class Row(BaseModel):
    id: int
    name: str = ""
    @field_validator("name")
    @classmethod
    def tidy(cls, value):
        {inner}
        return {call}(value)
t = Table("t", Row, key="id", index=["name"])
"""
UTILS = """\
WIDTH = 10
def cut(text): return text[:WIDTH]
def clean(text): return cut(text.strip())
def unused(): return 1
class Rules:
    other: int = 2
    @staticmethod
    def clean(text): return clean(text)
"""
LAYOUTS = [
    ("app.models", "app.utils", "from app.utils import clean", "", "clean"),
    ("models", "utils", "from utils import clean", "", "clean"),
    ("models", "utils", "import utils", "", "utils.Rules.clean"),
    ("app.models", "common.utils", "from common.utils import clean", "", "clean"),
    ("app.models", "app.utils", "", "from app.utils import clean", "clean"),
    ("app.models", "app.utils", "", "from . import utils", "utils.clean"),
    ("app.models", "app.utils", "", "from .utils import Rules as R", "R.clean"),
    ("app.models", "common.utils", "", "import common.utils", "common.utils.clean"),
    ("models", "utils", "", "from utils import clean", "clean"),
]


def forget():
    for name in list(sys.modules):
        if name.partition(".")[0] in ("app", "common", "models", "utils", "config", "vendor"):
            del sys.modules[name]


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Write modules into a new folder, and return the table of the first. Each of `wheels` lists installed modules."""
    numbers, path = itertools.count(), list(sys.path)

    def load(modules, wheels=(), describes=True):
        root = tmp_path / str(next(numbers))
        for name, source in modules.items():
            file = root / f"{name.replace('.', '/')}.py"
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(source)
            if name.startswith("app."):
                (root / "app/__init__.py").touch()
        for number, names in enumerate(wheels):
            (root / f"wheel{number}-1.dist-info").mkdir()
            lines = [f"{name.replace('.', '/')}.py,,\n" for name in names]
            (root / f"wheel{number}-1.dist-info/RECORD").write_text("".join(lines))
        forget()
        monkeypatch.chdir(root)
        monkeypatch.setattr(sys, "path", [str(root), *path])
        one = importlib.import_module(next(iter(modules))).t
        assert not describes or one.description
        return one

    yield load
    forget()


def sources(layout, utils=UTILS):
    models, helpers, top, inner, call = layout
    return {models: MODELS.format(top=top, inner=inner, call=call), helpers: utils}


@pytest.mark.long
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_changed_helper_needs_a_review(db, release, layout):
    running(db, release(sources(layout)), name="McKay")
    for edit in [("strip", "title"), ("10", "3")]:
        assert_refused(db, release(sources(layout, UTILS.replace(*edit))), "t.name", "validators")
    harmless = UTILS.replace("return 1", "return 5").replace("= 2", "= 3").replace("text", "word")
    running(db, release(sources(layout, harmless)))


def pull():
    """Replace the files of the release that was loaded last."""
    for file in pathlib.Path().rglob("*.py"):
        file.write_text("# The next release.\n" + file.read_text().replace("strip", "title").replace("10", "3"))


@pytest.mark.long(after=1)
@pytest.mark.parametrize("layout", [layout for layout in LAYOUTS if not layout[3]])
def test_a_release_stays_the_same_when_its_files_change_before_its_first_use(release, layout):
    expected = release(sources(layout)).description
    idle = release(sources(layout), describes=False)
    pull()
    assert idle.description == expected


def test_a_loaded_module_that_code_imports_from_counts_as_it_was_loaded(release):
    layout = ("app.models", "app.utils", "import app.utils", "from app.utils import clean", "clean")
    modules = sources(layout, UTILS.replace("WIDTH = 10", "from config import WIDTH")) | {"config": "WIDTH = 10"}
    expected = release(modules).description
    idle = release(modules, describes=False)
    pull()
    assert idle.description == expected


def test_a_file_that_has_changed_before_the_declaration_is_not_taken_for_the_code(release):
    source = "def clean(text): return text.strip()\nt = clean"
    pulled = fingerprint(release({"utils": source.replace("strip", "title")}, describes=False))
    loaded = release({"utils": source}, describes=False)
    pathlib.Path("utils.py").write_text(source.replace("strip", "title"))
    assert fingerprint(loaded) != pulled


@pytest.mark.long(after=1)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_release_is_the_same_in_a_checkout_and_installed(release, layout):
    modules = sources(layout)
    assert release(modules).description == release(modules, wheels=[modules]).description


@pytest.mark.long(after=1)
@pytest.mark.parametrize(("top", "inner"), [("from vendor import clean", ""), ("", "from vendor import clean")])
@pytest.mark.parametrize("wheels", [[["vendor"]], [["vendor"], ["models"]]])
def test_another_distribution_in_the_same_folder_does_not_count(release, top, inner, wheels):
    layout = ("models", "vendor", top, inner, "clean")
    before, after = (release(sources(layout, one), wheels) for one in (UTILS, UTILS.replace("strip", "title")))
    assert before.description == after.description


def test_a_module_that_a_function_imports_is_not_run(release):
    release(sources(LAYOUTS[-1], "1 / 0\n" + UTILS))
    assert "utils" not in sys.modules


@pytest.mark.long
def test_a_setting_that_a_helper_imports_counts_by_its_source(db, release, monkeypatch):
    def with_width(width, default):
        monkeypatch.setenv("WIDTH", width)
        modules = sources(LAYOUTS[1], UTILS.replace("WIDTH = 10", "from config import WIDTH"))
        return release(modules | {"config": f"import os\nWIDTH = int(os.environ.get('WIDTH', {default}))"})

    running(db, with_width("10", 1))
    running(db, with_width("20", 1))
    assert_refused(db, with_width("20", 2), "t.name")


@pytest.mark.long
@pytest.mark.parametrize(
    "layout", [*LAYOUTS, ("common.models", "common.utils", "from .utils import clean", "", "clean")]
)
def test_a_file_gives_the_same_declaration_as_its_module(release, layout):
    expected = release(sources(layout)).description
    file = f"{layout[0].replace('.', '/')}.py"
    for spec in (file, os.path.abspath(file)):
        forget()
        assert find_table(spec, "t").description == expected


SQL = """\
from typing import Annotated
import pydantic, sqlalchemy
from sqlmodel import Field, SQLModel
from pytikv.model import Table
class Row(SQLModel{config}):
    id: int = Field(primary_key=True)
    {field}
t = Table("t", Row, key="id", index=["m"])
"""


def with_field(field, config=""):
    return {"models": SQL.format(field=field, config=config)}


def alarming(steps):
    return [step for step in steps if step.action != "describe"]


@pytest.mark.long
@pytest.mark.parametrize("hint", ["int", "Annotated[int | None, pydantic.AfterValidator(abs)]"])
def test_options_for_sql_are_no_change(db, release, hint):
    options = ["", "description='x'", "index=True", "unique=False", "sa_type=sqlalchemy.BigInteger"]
    for default in ["0", *(f"Field(default=0, {one})" for one in options), "0"]:
        new = release(with_field(f"m: {hint} = {default}"))
        assert alarming(plan(db, [new])) == [], default
        apply(db, [running(db, new)])
    changed = release(with_field("m: Annotated[int, pydantic.AfterValidator(round)] = Field(default=0, index=True)"))
    assert_refused(db, changed, "t.m")


VALIDATOR = "m: str = ''\n    @pydantic.field_validator('m')\n    @classmethod\n    def f(cls, v): return v.{}()"


@pytest.mark.long
@pytest.mark.parametrize("library", ["sqlalchemy", "sqlmodel", "pydantic", "msgspec", "pytikv._version"])
@pytest.mark.parametrize(
    "declared",
    [
        lambda how: with_field(VALIDATOR.format(how)),
        lambda how: with_field(f"m: Annotated[str, pydantic.AfterValidator(lambda v: v.{how}())] = ''"),
        lambda how: with_field(f"m: str = ''\n    model_config = dict(str_to_{how}=True)"),
    ],
)
def test_a_validator_is_reviewed_in_the_release_that_upgrades_a_library(db, release, monkeypatch, library, declared):
    running(db, release(declared("lower")))
    monkeypatch.setattr(f"{library}.__version__", "99.0.0")
    new = release(declared("upper"))
    assert any(step.is_refused for step in plan(db, [new]))
    running(db, release(declared("lower")))


@pytest.mark.long
def test_what_a_new_library_describes_otherwise_locks_out_no_release(db, release, monkeypatch):
    field = "m: Annotated[str, pydantic.StringConstraints(to_lower=True), pydantic.AfterValidator(str.strip)] = ''"
    field += "\n    @pydantic.model_validator(mode='after')"
    field += "\n    def f(self): return pydantic.VERSION and self.sqlmodel_update({})"
    old = running(db, release(with_field(field)))
    monkeypatch.setattr(pydantic, "__version__", "99.0.0")
    monkeypatch.setattr(pydantic, "VERSION", "99.0.0")
    renamed = type("TextRules", (pydantic.StringConstraints,), {"__module__": "pydantic.types"})
    monkeypatch.setattr(pydantic, "StringConstraints", renamed)
    monkeypatch.setattr(sqlmodel.SQLModel.sqlmodel_update, "__name__", "update")
    monkeypatch.setitem(sqlmodel.SQLModel.model_config, "new_setting", True)
    new = release(with_field(field))
    assert digest_of(new.description) != digest_of(old.description)
    running(db, release(with_field(field + "\n    added: int = 0")))
    running(db, new)


EARLIER = """
import sys, pytikv, pytikv.model
from pytikv.tools.cli.table.modules import find_table
with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    t = find_table(sys.argv[2], "t")
    t.put(db, t.cls(id=1))
    assert {step.action for step in pytikv.model.plan(db, [t])} <= {"describe"} or sys.argv[3] == "changed"
"""
MIXED = """\
from sqlmodel import Field, SQLModel
from pydantic import field_validator
from pytikv.model import Index, Table
from app.utils import clean
from utils import cut
class Row(SQLModel, table=False):
    id: int = Field(primary_key=True)
    name: str = Field(default="", index=True)
    @field_validator("name")
    @classmethod
    def tidy(cls, value):
        from utils import unused
        return cut(clean(value))
t = Table("t", Row, key="id", index=["name", Index("id", name="named", where=lambda row: bool(clean(cut(row.name))))])
"""


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("history", ["module", "file", "changed"])
def test_what_version_0_2_has_stored_still_matches(release, tmp_path, history):
    environment, url = environment_of("ff8a47f2", tmp_path), f"embedded://{tmp_path}/store"

    def write_with_0_2(spec="app.models"):
        command = [sys.executable, "-c", EARLIER, url, spec, history]
        subprocess.run(command, env=environment, check=True, timeout=120)

    modules = {"app.models": MIXED, "app.utils": UTILS, "utils": UTILS}
    one = release(modules)
    write_with_0_2("app/models.py" if history == "file" else "app.models")
    with TransactionClient.connect(url) as client:
        assert plan(client, [one]) == []
    if history == "changed":
        # This release has written without `apply`, so it needs no review.
        one = release(modules | {"app.models": MIXED.replace('default=""', 'default="?"')})
        write_with_0_2()
    with TransactionClient.connect(url) as client:
        assert alarming(plan(client, [one])) == []
        running(client, one)
        apply(client, [one])
    with TransactionClient.connect(url) as client:
        assert plan(client, [one]) == []
        if history == "module":
            assert_refused(client, release(modules | {"utils": UTILS.replace("10", "3")}), "t.name")


def test_a_constant_of_another_distribution_counts_by_its_value(db, release):
    def with_width(width):
        modules = sources(LAYOUTS[1], UTILS.replace("WIDTH = 10", "from vendor import WIDTH"))
        return release(modules | {"vendor": f"WIDTH = {width}"}, wheels=[["vendor"]])

    running(db, with_width(10))
    assert_refused(db, with_width(3), "t.name")


@pytest.mark.long
def test_a_long_chain_of_imported_helpers_counts_to_its_end(release):
    chain = "".join(f"def step{n}(text): return step{n + 1}(text)\n" for n in range(600))
    utils = f"{chain}def clean(text): return step0(text)\ndef step600(text): return text.strip()\n"
    before, after = (release(sources(LAYOUTS[-1], one)) for one in (utils, utils.replace("strip", "title")))
    assert before.description != after.description
