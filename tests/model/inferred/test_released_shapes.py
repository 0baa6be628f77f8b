"""Classes that an earlier release has applied need no step."""

import subprocess
import sys

import pydantic
import pytest

from pytikv import TransactionClient
from pytikv.model import Table, apply, plan
from tests.support.pydantic_shapes import shapes
from tests.support.releases import RELEASES, environment_of

__all__ = ["shapes"]

COMMITS = dict(RELEASES)
APPLY = """
import sys, pytikv, pytikv.model, shapes
with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    shapes.documents.put(db, shapes.Document(id=1, numbers="[1]"))
    pytikv.model.apply(db, [shapes.rows, shapes.documents])
"""


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("version", ["0.2.0", "0.3.0"])
def test_plan_has_no_step_for_classes_that_a_release_has_applied(shapes, tmp_path, version):
    address, tables = f"embedded://{tmp_path}/store", [shapes.rows, shapes.documents]
    environment = environment_of(COMMITS[version], tmp_path)
    subprocess.run([sys.executable, "-c", APPLY, address], cwd=tmp_path, env=environment, check=True, timeout=100)
    with TransactionClient.connect(address) as db:
        assert plan(db, tables) == []
        changed = Table("row", pydantic.create_model("Row", __base__=shapes.Row, note=(str, "")), key="id")
        assert [step.action for step in plan(db, [changed])] == ["describe"]
        assert apply(db, tables) == plan(db, tables) == []
