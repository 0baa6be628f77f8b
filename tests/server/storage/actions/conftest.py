import pytest

from tests.support.actions_transcript import Transcript


@pytest.fixture
def transcript() -> Transcript:
    """An empty store that runs transcripts."""
    return Transcript()
