"""Where the frozen samples of earlier releases are. The tests beside each sample say how it was written."""

from tests.support.paths import ROOT

JOBS_0_4 = ROOT / "tests/jobs/samples-0.4.0"
FACTS_0_4 = ROOT / "tests/model/inferred/samples-0.4.0"
REVIEWS_0_3 = ROOT / "tests/model/inferred/released_sample.json"
EARLIER_DESCRIPTIONS = ROOT / "tests/model/description/earlier_descriptions.json"
