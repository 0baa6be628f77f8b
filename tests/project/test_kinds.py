"""Only `model/records/kinds/` asks for the kind of a table's records.

Other code calls the adapter, reads one of its attributes, or asks the codec. For a nested class, it asks
`library_of`.
"""

import dataclasses
import re

import msgspec
import pydantic
import pytest

from pytikv.model.records.kinds import records_of
from tests.support.messages import message
from tests.support.paths import ROOT

SOURCE = ROOT / "src" / "pytikv"
FOLDERS = ("model", "tools/cli", "tools/doctor", "tools/table_types")
ASKS = re.compile(
    r"""(?:records|view)\.kind\b
    | kinds\.views\ import\ [^\n]*\bkind_of\b
    | isinstance\(.*\b(?:Dataclass|PydanticDataclass|Struct|Model|Message)Records\b
    | (?:==|!=|\bin)\ \(?"(?:dataclass|struct|pydantic|reflected|typed\ dict|named\ tuple)"
    | \bis_(?:model|message|pydantic_dataclass)\([\w.]*(?:records|table)\.cls\)""",
    re.VERBOSE,
)
TESTS_A_CLASS = re.compile(r"\bis_(?:model|message|pydantic_dataclass)[(,]")
READS_A_LIBRARY = re.compile(r"is_root_model|__struct_\w*|DESCRIPTOR|\._?model is|records\.model\b")
TRANSLATORS = {
    "model/binding/automatic/legacy_messages.py",
    "model/binding/messages.py",
    "model/schema/definition/message_types.py",
    "model/schema/definition/messages.py",
}
"""They translate between protobuf descriptors and stored schemas."""
KNOWN_READS = {
    # The body of a map has separate paths for a class with a `RecordForm`.
    "model/records/bodies.py": ["records.model", "._model is", "._model is"],
    # These recognize a class with fields, as msgspec does. Asking the library would add calls for each row.
    "model/records/decoders.py": ["__struct_fields__"],
    "model/records/hints.py": ["__struct_fields__", "__struct_fields__"],
}


@pytest.fixture(scope="module")
def sources():
    paths = [path for folder in FOLDERS for path in (SOURCE / folder).rglob("*.py")]
    texts = {path.relative_to(SOURCE).as_posix(): path.read_text("utf-8") for path in paths}
    return {name: text for name, text in texts.items() if not name.startswith("model/records/kinds/")}


def test_no_other_code_asks_for_the_kind(sources):
    assert {name: found for name, text in sources.items() if (found := ASKS.findall(text))} == {}


def test_no_other_code_tests_for_the_library_of_a_class(sources):
    assert {name for name, text in sources.items() if TESTS_A_CLASS.search(text)} == set()


def test_no_other_code_reads_the_attributes_of_a_library(sources):
    found = {name: READS_A_LIBRARY.findall(text) for name, text in sources.items()}
    for name in TRANSLATORS:
        found[name] = [read for read in found[name] if read != "DESCRIPTOR"]
    assert {name: reads for name, reads in found.items() if reads} == KNOWN_READS


@pytest.mark.parametrize(
    "line",
    [
        'if self._records.kind != "protobuf":',
        "from pytikv.model.records.kinds.views import Annotations, kind_of",
        "if isinstance(rows.records, MessageRecords):",
        'if name in ("dataclass", "struct"):',
        "if is_model(self.records.cls):",
    ],
)
def test_each_way_to_ask_is_found(line):
    assert ASKS.search(line)


def test_an_adapter_does_not_tell_its_kind():
    classes = [
        dataclasses.make_dataclass("Row", [("id", int)]),
        msgspec.defstruct("Row", [("id", int)]),
        pydantic.create_model("Row", id=(int, ...)),
        message("int64 id = 1"),
    ]
    for records in (records_of(cls, "row") for cls in classes):
        assert not hasattr(records, "kind")
        assert not hasattr(records.view, "kind")
