"""The option `strict`, and the options that it implies."""

import pickle

import pytest

from pytikv import ClientConfig, ConfigError, RawClient, TransactionClient
from pytikv.settings.client_config import gather_config

MEMORY = "embedded://:memory:"
STRICT = ("serializable", True, False)
USUAL = ("SI", False, True)


def implied(config):
    return config.isolation, config.atomic, config.retry_lost_writes


@pytest.mark.long(after=1)
@pytest.mark.parametrize("kind", [RawClient, TransactionClient])
def test_every_source_of_options_makes_a_client_strict(kind, tmp_path, monkeypatch):
    def config_of(url, **options):
        with kind.connect(url, **options) as client:
            return client.config.strict, implied(client.config)

    (tmp_path / "pytikv.toml").write_text("strict = true\n")
    assert config_of(MEMORY) == (False, USUAL)
    assert config_of(MEMORY, strict=True) == (True, STRICT)
    assert config_of(MEMORY + "?strict=true") == (True, STRICT)
    assert config_of(MEMORY, config=tmp_path / "pytikv.toml") == (True, STRICT)
    monkeypatch.setenv("PYTIKV_STRICT", "1")
    assert config_of(MEMORY) == (True, STRICT)
    assert config_of(MEMORY, strict=False) == (False, USUAL)


def test_a_given_option_wins_even_from_a_weaker_source():
    gathered = gather_config({"strict": True}, {"atomic": "false"}, {"PYTIKV_ISOLATION": "SI"})
    assert implied(gathered.config) == ("SI", False, False)
    assert gathered.sources["atomic"] == "URL query"
    assert gathered.sources["retry_lost_writes"] == "implied by strict"


def test_a_view_changes_the_implied_options_in_both_directions():
    with RawClient.connect(MEMORY) as usual:
        strict = usual.with_options(strict=True)
        assert implied(strict.config) == implied(strict.with_options(timeout=3).config) == STRICT
        assert implied(strict.with_options(strict=False).config) == implied(usual.config) == USUAL


def test_a_view_keeps_a_given_option_even_if_it_was_the_default():
    with RawClient.connect(MEMORY, retry_lost_writes=True) as usual:
        strict = usual.with_options(isolation="SI").with_options(strict=True)
        assert implied(strict.config) == ("SI", True, True)
    with RawClient.connect(MEMORY, strict=True, atomic=True) as strict:
        assert implied(strict.with_options(strict=False).config) == ("SI", True, True)


def test_a_second_client_of_the_same_store_is_strict_too():
    db = TransactionClient.connect(MEMORY + "strict", strict=True)
    with db, RawClient.connect(db) as raw, RawClient.connect(db, strict=False) as usual:
        assert (implied(raw.config), implied(usual.config)) == (STRICT, USUAL)


def test_an_unpickled_configuration_keeps_options_that_differ():
    config = pickle.loads(pickle.dumps(ClientConfig().replace(strict=True, retry_lost_writes=True)))
    assert implied(config.replace(strict=True)) == ("serializable", True, True)
    assert implied(config.replace(strict=False)) == USUAL


def test_a_wrong_value_is_refused():
    with pytest.raises(ConfigError, match="'strict' must be true or false"):
        ClientConfig().replace(strict="very")
