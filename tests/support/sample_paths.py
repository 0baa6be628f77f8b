"""Where the frozen samples of earlier releases are. Do not renew them.

Version 0.4.0 wrote `FACTS_0_4`, with the facts and reviews in its catalogs and descriptions. Version 0.3.0 wrote
`REVIEWS_0_3`, with reviews, releases and references. The tests beside the other samples say how these were written.
"""

from tests.support.paths import ROOT

JOBS_0_4 = ROOT / "tests/jobs/samples-0.4.0"
FACTS_0_4 = ROOT / "tests/model/binding/automatic/samples-0.4.0"
REVIEWS_0_3 = ROOT / "tests/model/binding/automatic/released_sample.json"
EARLIER_DESCRIPTIONS = ROOT / "tests/model/schema/definition/earlier_descriptions.json"
