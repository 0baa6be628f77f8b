import pytest

pytestmark = pytest.mark.python_version
