import pytest

# These requests violate snapshot isolation, in TiKV too. The consistency check must find the damage.
DAMAGING = {"prewrite-skip-constraint-check", "resolve-wrong-order"}


@pytest.fixture(autouse=True)
def sound(request: pytest.FixtureRequest) -> None:
    """Check after the scenarios of a case that locks, versions and values are consistent."""
    scenarios = request.node.callspec.params.get("scenarios") if hasattr(request.node, "callspec") else None
    if scenarios is not None:
        request.getfixturevalue("stores_end_sound").damage_is_expected = scenarios[0]["name"] in DAMAGING
