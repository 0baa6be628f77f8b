"""The differential test of record kinds: one logical table, declared in every way, and judged by plain Python.

- A *variant* is one way to declare and use the table: a kind of record, a key format, and with or without the class.
- A *step* is a Python expression, whose source is the same for all variants, together with its meaning.
- The *reference model* is a dict of rows. A step's meaning computes the expected result from it.
- A *limit* is a row of the table in `docs/reference/record-kinds.md`. The reference model treats variants differently
  only where that table tells it to.

For one seed, `fields` draws the table's fields, `conditions` its indexes and checks, and `steps` the calls, some of
which load the files of `cells`. `reference` and `limits` give the expected results. None of these imports pytikv.
`programs` writes a variant's declarations, which use the functions of `prelude`, and `results` converts what pytikv
returns to plain values. `runs` compares the two, and shrinks a difference to a short program.
"""

import pytest

pytestmark = pytest.mark.protobuf_release
