"""This version continues the pages of released ones, whichever path wins here. Version 0.6.0 also continues ours."""

import json
import subprocess
import sys

import pytest

import pytikv
from tests.model.select import paged_queries
from tests.support.paths import ROOT
from tests.support.releases import environment_of


@pytest.mark.long
@pytest.mark.usefixtures("short_races")
@pytest.mark.parametrize(("commit", "runs_beside"), [("f4ee9b90", False), ("8222e7cf", True)], ids=["0.3.0", "0.6.0"])
def test_the_pages_of_a_release_are_continued(tmp_path, commit, runs_beside):
    def in_release(cursors):
        command, env = [sys.executable, paged_queries.__file__], environment_of(commit, tmp_path)
        return json.loads(subprocess.check_output(command, input=json.dumps(cursors).encode(), cwd=ROOT, env=env))

    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        queries = paged_queries.filled(db)
        own = [paged_queries.pages_of(db, query) for query in queries]
        wanted = [[rows for rows, _ in pages] for pages in own]
        released, continued = in_release([[cursor for _, cursor in pages[:-1] if runs_beside] for pages in own])

        assert min(map(len, wanted)) > 1
        assert continued == [pages[1:] if runs_beside else [] for pages in wanted]
        for query, pages, rows in zip(queries, released, wanted, strict=True):
            assert [query.page(db, cursor).rows for _, cursor in pages[:-1]] == rows[1:], query
        winners = {query.explain(db).index_name for query in queries}
        assert len(winners) > 3
