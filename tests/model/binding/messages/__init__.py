import pytest

pytestmark = pytest.mark.protobuf_release
