"""Runs `pytikv` in this process for tests that name their own store, and checks how it ends."""

import re

from typer.testing import CliRunner

from tests.support.command_line import app_for


def run(*words, env=None):
    return CliRunner().invoke(app_for(words[0]), list(map(str, words)), env=env, catch_exceptions=False)


def fails(words, advice, code=1):
    done = run(*words)
    assert done.exit_code == code
    assert re.search(advice, done.stderr), done.stderr
    return done


def succeeds(*words):
    done = run(*words)
    assert done.exit_code == 0, done.stderr
    return done
