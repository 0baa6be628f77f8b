"""`pytikv schema make`: its settings, its questions and its exit codes."""

import json
import os
import re
import sys

import pytest

from pytikv.tools.cli import confirmation
from pytikv.tools.cli.project import setting


def declare(path, *classes):
    text = "from dataclasses import dataclass\nfrom pytikv.model import Table\n"
    for at, fields in enumerate(classes):
        text += f"@dataclass\nclass Row:\n    id: int; {fields}\ntable{at} = Table('guest', Row, key='id')\n"
    path.write_text(text)


@pytest.fixture(autouse=True)
def module(tmp_path, monkeypatch, run):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / "pyproject.toml").write_text('[tool.pytikv]\nfolder = "steps"\ntables = ["guests.py"]')
    declare(tmp_path / "guests.py", "mail: str", "fax: str")
    assert (
        run("schema", "make", "initial").out
        == f"wrote steps{os.sep}0001_initial.py\n  before: create the table guest\n"
    )
    yield tmp_path / "guests.py"
    del sys.modules["guests"]


def test_check_fails_until_the_file_is_made(run, module, monkeypatch):
    monkeypatch.chdir("steps")
    declare(module, "mail: str; fax: str | None")
    assert run("schema", "make", "--check").code == 1
    assert run("schema", "make", "fax", "--dry-run", "--json").json()["path"] is None
    assert run("schema", "make").code == 2
    assert "Writing None is refused until finish" in run("schema", "make", "fax").out
    done = run("schema", "make", "--check")
    assert (done.code, done.out) == (0, "no changes\n")
    assert run("schema", "make", "data", "--empty").out == "wrote 0003_data.py\n"


def test_apply_refuses_files_with_another_prefix_than_the_tables(run, module):
    first = module.with_name("steps") / "0001_initial.py"
    text = first.read_text()
    first.write_text(text.replace('key="id"', 'key="id", prefix=b"dev/"'))
    refused = run("schema", "apply")
    assert (refused.code, "but b'dev/' in the migrations" in refused.err) == (1, True)
    assert run("schema", "apply", "--folder", "steps").code == 1
    first.write_text(text)
    assert "create the table guest" in run("schema", "apply").out


@pytest.mark.long
def test_finish_refuses_to_stop_the_tables_of_the_project(run, module):
    run("schema", "apply")
    declare(module, "email: str; fax: str")
    run("schema", "make", "email", "--rename", "guest.mail=email")
    run("schema", "apply")
    declare(module, "mail: str; fax: str")
    refused = run("schema", "finish", "--yes")
    assert (refused.code, "no longer fits" in refused.err) == (1, True)
    assert "0002_email: applied" in run("schema", "status").out

    run("schema", "make", "back", "--rename", "guest.email=mail")
    for command in ("schema apply", "schema finish", "schema status --check", "table check"):
        done = run(*command.split())
        assert done.code == 0, done.err


@pytest.mark.long
def test_finish_accepts_the_tables_of_a_later_release(run, module):
    run("schema", "apply")
    declare(module, "mail: str")
    run("schema", "make", "no_fax", "--drop", "guest.fax", "--value", "guest.fax=")
    run("schema", "apply")
    declare(module, "mail: str; fax: str = ''")
    assert run("schema", "make", "new_fax").code == run("schema", "finish", "--yes").code == 0


def test_table_commands_take_the_tables_of_the_project(run, module, monkeypatch):
    declare(module, "mail: str; fax: str")
    run("schema", "apply")
    module.with_name("in.csv").write_text("id,mail,fax\n1,a,b\n")
    monkeypatch.chdir("steps")
    assert run("table", "load", "guest", "../in.csv").code == 0
    assert run("table", "check", "--json").json()["rows"] == 1
    assert "the project has no table 'host'" in run("table", "check", "host").err


def test_table_commands_do_not_choose_between_two_classes_of_a_table(run):
    run("schema", "apply")
    refused = run("table", "check", "guest")
    assert (refused.code, "declares table 'guest' several times" in refused.err) == (2, True)


def test_an_empty_file_is_refused_while_the_classes_have_changes(run, module):
    declare(module, "mail: str; fax: str | None")
    refused = run("schema", "make", "mark", "--empty")
    assert (refused.code, "first make one without --empty" in refused.err) == (1, True)
    assert not list(module.parent.glob("steps/0002*"))


def test_questions_and_options_give_the_same_steps(run, module, monkeypatch):
    declare(module, "email: str; city: str")
    refused = run("schema", "make", "tidy")
    assert (refused.code, "--drop guest.mail" in refused.err) == (1, True)
    options = "--rename", "guest.mail=email", "--drop", "guest.fax", "--value", "guest.city=Oslo"
    told = run("schema", "make", "--dry-run", *options, "--value", "guest.fax=")

    monkeypatch.setattr(confirmation, "_is_interactive", lambda: True)
    assert run("schema", "make", "tidy", stdin="n\nn\nn\n").code != 0
    asked = run("schema", "make", "tidy", stdin='y\nn\ny\n""\n"Oslo"\n')
    assert asked.out.endswith(f"wrote steps{os.sep}0002_tidy.py\n{told.out}")
    assert 'AddField("guest", "city", str, missing="Oslo")' in (module.parent / "steps/0002_tidy.py").read_text()


def test_a_rename_is_one_question_in_short_lines(run, module):
    declare(module, "email: str; fax: str")
    assert run("schema", "make", "email").err.splitlines() == [
        "error: no class has the field guest.mail any more. Was it renamed to email?",
        "  If so, add --rename guest.mail=email",
        "  If not, add --drop guest.mail, which deletes its values",
    ]
    (line,) = run("schema", "make", "email", "--json").err.splitlines()
    assert json.loads(line)["error"].keys() == {"code", "message"}
    assert run("schema", "make", "--dry-run", "--rename", "guest.mail=email").code == 0
    dropping = run("schema", "make", "--dry-run", "--drop", "guest.mail").err
    assert re.findall(r"--value (\S+)=", dropping) == ["guest.mail", "guest.email"]


def test_a_renamed_protobuf_field_is_one_question_too(run, module):
    text = "from pytikv.model import Table\nfrom tests.support.messages import message\n"
    text += "notes = Table('note', message('int64 id = 1; string %s = 2'), key='id')"
    module.write_text(text % "mail")
    run("schema", "make", "notes")
    module.write_text(text % "email")
    asked = run("schema", "make", "email").err
    assert len(asked.splitlines()) == 3
    assert run("schema", "make", "email", *re.search(r"--rename \S+", asked)[0].split()).code == 0


def test_the_advised_time_fits_a_later_index(run, module):
    declare(module, "mail: str; fax: str")
    run("schema", "apply")
    run("table", "put", "guest", '{"id": 1, "mail": "", "fax": ""}')
    declare(module, "mail: str; fax: str; seen: __import__('datetime').datetime")
    refused = run("schema", "make", "seen", "--value", "guest.seen=2020-01-01")
    assert (refused.code, "has no time zone" in refused.err) == (1, True)
    assert run("schema", "make", "seen", *refused.err.split()[-2:]).code == 0
    module.write_text(module.read_text().replace("key='id'", "key='id', index=['seen']"))
    run("schema", "make", "index")
    assert "build the index seen of guest (1 seen, 1 written)" in run("schema", "apply").out


def test_a_terminal_asks_again_for_a_time_without_a_zone(run, module, monkeypatch):
    declare(module, "mail: str; fax: str; seen: __import__('datetime').datetime")
    monkeypatch.setattr(confirmation, "_is_interactive", lambda: True)
    asked = run("schema", "make", "seen", stdin="2020-01-01\n2020-01-01T00:00:00Z\n")
    assert (asked.code, "has no time zone" in asked.err) == (0, True)


def test_values_are_read_by_their_types_and_all_missing_ones_are_named(run, module):
    declare(module, "mail: str; fax: str; zip: str; vip: bool")
    refused = run("schema", "make", "more")
    assert (refused.code, "--value guest.zip" in refused.err, "--value guest.vip" in refused.err) == (1, True, True)
    assert run("schema", "make", "more", "--value", "guest.zip=10115", "--value", "guest.vip=no").code == 0
    text = (module.parent / "steps/0002_more.py").read_text()
    assert ('str, missing="10115"' in text, "bool, missing=False" in text) == (True, True)


def test_an_unknown_setting_gets_one_warning(run, module):
    path = module.with_name("pyproject.toml")
    path.write_text(f'{path.read_text()}\ntabels = "other"')
    done = run("schema", "make", "--check")
    assert (done.code, done.err.count("'tabels' under [tool.pytikv]")) == (0, 1)


def test_squash_names_the_files_that_can_go(run, module):
    declare(module, "mail: str; fax: str | None")
    run("schema", "make", "fax")
    assert run("schema", "squash", "0003_none").code == 1
    lines = run("schema", "squash", "0002_fax").out.splitlines()
    assert (lines[0], "have finished 0002_fax" in lines[1]) == (f"wrote steps{os.sep}0002_fax_squashed.py", True)
    for line in lines[2:]:
        module.parent.joinpath(line.strip()).unlink()
    assert run("schema", "make", "--check").code == 0
    assert run("schema", "apply").out == "0002_fax_squashed: create the table guest\n"
    run("schema", "make", "mark", "--empty")
    assert len(run("schema", "squash", "0003_mark", "--json").json()["replaced"]) == 2


def test_pyproject_may_have_a_bom(tmp_path):
    (tmp_path / "pyproject.toml").write_text('[tool.pytikv]\nfolder = "steps"', encoding="utf-8-sig")
    assert setting("folder") == ("steps", tmp_path)


def test_a_protobuf_table_gets_its_file_with_the_others(run, module):
    messages = "from google.protobuf.type_pb2 import EnumValue\nvalues = Table('value', EnumValue, key='name')\n"
    declare(module, "mail: str; fax: str; city: str = ''")
    module.write_text(module.read_text() + messages)
    made = run("schema", "make", "city")
    assert made.code == 0
    assert 'Field("name", str, number=1)' in (module.parent / "steps/0002_city.py").read_text()
    assert [run("schema", *words).code for words in (["make", "--check"], ["apply"], ["finish"])] == [0, 0, 0]


def test_a_table_of_the_folder_cannot_become_protobuf(run, module):
    module.write_text(
        "from dataclasses import make_dataclass\nfrom pytikv.model import Table\n"
        "from google.protobuf.type_pb2 import EnumValue\nguests = Table('guest', EnumValue, key='name')\n"
        "rooms = Table('room', make_dataclass('Room', [('id', int)]), key='id')\n"
    )
    refused = run("schema", "make", "more")
    assert (refused.code, "is declared with codec='protobuf'" in refused.err) == (1, True)


def test_other_tables_can_refer_to_a_protobuf_table(run, module):
    more = (
        "from dataclasses import make_dataclass\nfrom google.protobuf.type_pb2 import EnumValue\n"
        "from pytikv.model import Ref\nvalues = Table('value', EnumValue, key='name')\n"
        "def child(name, kind, parent):\n"
        "    cls = make_dataclass('Row', [('id', int), ('up', kind)])\n"
        "    return Table(name, cls, key='id', index=['up'], refs={'up': Ref(parent)})\n"
        "notes = child('note', str, values)\ncomments = child('comment', int, notes)\n"
    )
    declare(module, "mail: str; fax: str; city: str = ''")
    module.write_text(module.read_text() + more)
    made = run("schema", "make", "city")
    assert made.code == 0
    assert 'Reference("up", "value")' in (module.parent / "steps/0002_city.py").read_text()
    assert [run("schema", *words).code for words in (["make", "--check"], ["apply"], ["finish"])] == [0, 0, 0]


def test_from_store_writes_the_schema_whose_class_is_gone(run, module):
    (module.with_name("steps") / "0001_initial.py").unlink()
    declare(module, "mail: str")
    module.with_name("rows.jsonl").write_text('{"id": 1, "mail": "a@b"}\n')
    assert run("table", "load", "guest", "rows.jsonl").code == 0
    declare(module, "email: str")
    assert "create the table guest" in run("schema", "make", "initial", "--from-store").out
    for command in ("apply", "finish --yes", "make email --rename guest.mail=email", "apply"):
        done = run("schema", *command.split())
        assert done.code == 0, done.err
    assert run("schema", "make", "--check").code == 0
