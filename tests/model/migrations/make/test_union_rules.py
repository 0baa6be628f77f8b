"""A rule reads a field in all records of a union, but a step changes only one of them."""

from typing import Literal

import pytest

from pytikv.model import Index, SchemaError, columns
from tests.model.migrations.make.folders import model, table

RULES = {
    "index": lambda column: {"index": [Index(column, name="rule")]},
    "condition": lambda column: {"index": [Index("id", where=column > 0, name="rule")]},
    "check": lambda column: {"checks": {"rule": column > 0}},
    "unique": lambda column: {"unique": [Index(column, name="rule")]},
}


def tagged(name, **fields):
    return model(name, kind=(Literal[name], name), **fields)


def payments(card, cash, rule="", field="fee"):
    cls = model(id=int, pay=tagged("Card", **card) | tagged("Cash", **cash))
    return table(cls, **(RULES[rule](getattr(columns(cls).pay, field)) if rule else {}))


@pytest.mark.parametrize("rule", ["index", "condition", "check"])
@pytest.mark.parametrize(
    ("old", "new", "answers"),
    [
        ({}, {"fee": (int, 1)}, {}),
        ({"fee": int}, {}, {"drops": ["made.pay.Cash.fee"]}),
        ({"fee": int}, {"tip": int}, {"renames": {"made.pay.Cash.fee": "tip"}}),
        ({"tip": int | None}, {"fee": int | None}, {"renames": {"made.pay.Cash.tip": "fee"}}),
    ],
)
def test_a_step_cannot_change_what_a_rule_reads_in_stored_rows(folder, rule, old, new, answers):
    folder.make(payments({"fee": int}, old, rule))
    with pytest.raises(SchemaError, match="'rule' would read other values in each stored Cash"):
        folder.make(payments({"fee": int}, new, rule), **answers)
    folder.make(payments({"fee": int}, old))
    folder.make(payments({"fee": int}, new), **answers)


@pytest.mark.parametrize("rule", ["index", "check"])
def test_a_field_without_values_and_a_rename_in_all_records_change_nothing(folder, rule):
    folder.make(payments({"fee": int}, {}, rule))
    folder.make(payments({"fee": int}, {"fee": int | None}, rule))
    renames = {"made.pay.Card.fee": "tip", "made.pay.Cash.fee": "tip"}
    before, _ = folder.make(payments({"tip": int}, {"tip": int | None}, rule, "tip"), renames=renames)
    assert [step.partition("(")[0] for step in before] == ["RenameField"] * 2


def test_a_check_on_a_dropped_field_of_one_record_ends_with_apply(folder):
    folder.make(payments({"fee": int}, {}, "check"))
    assert folder.make(payments({}, {}), drops=["made.pay.Card.fee"])[0] == ['DropCheck("made", "rule")']


def test_so_does_one_on_the_records_in_a_dict(folder):
    cls = model(id=int, by=dict[str, model("Rate", fee=int, tip=int)])
    folder.make(table(cls, **RULES["check"](columns(cls).by["eu"].fee)))
    new = table(model(id=int, by=dict[str, model("Rate", tip=int)]))
    assert folder.make(new, drops=["made.by.fee"])[0] == ['DropCheck("made", "rule")']


def test_a_field_of_one_record_cannot_be_dropped_with_its_unique_index(folder):
    folder.make(payments({"fee": int}, {}, "unique"))
    with pytest.raises(SchemaError, match="cannot be dropped together with the unique index"):
        folder.make(payments({}, {}), drops=["made.pay.Card.fee"])


def test_make_does_not_guess_which_class_the_stored_records_become(folder):
    folder.make(table(model(id=int, pay=model("Payment", fee=int))))
    with pytest.raises(SchemaError, match="each stored Payment could be a Card or a Cash"):
        folder.make(payments({"fee": int}, {"fee": int}))
    cash = model("Payment", kind=(Literal["Cash"], "Cash"), fee=int)
    before, _ = folder.make(table(model(id=int, pay=tagged("Card", fee=int) | cash)))
    assert before == ['AddField("made", "pay.Payment.kind", Literal["Cash"], missing="Cash")']
    assert "Each stored Payment becomes a record with this tag" in folder.text
    assert folder.make(payments({"fee": int}, {"fee": int})) == ([], [])
