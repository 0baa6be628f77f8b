"""What a folder on S3 concludes from the errors of its server."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest

pytestmark = [pytest.mark.process, pytest.mark.long]


def run_scenario(folder, name, *arguments):
    from tests.backup import faulty_s3

    faulty_s3.run(folder, getattr(faulty_s3, name), *arguments)


@pytest.fixture(scope="module")
def scenario(tmp_path_factory):
    folder = tmp_path_factory.mktemp("aws")
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        # The pool starts its threads now, so that they do not count as a test's.
        pool.submit(int).result(100)
        yield lambda *arguments: pool.submit(run_scenario, folder, *arguments).result(100)


@pytest.mark.parametrize(("status", "code"), [(403, "InvalidAccessKeyId"), (400, "ExpiredToken")])
def test_rotated_credentials_are_read_again(scenario, status, code):
    scenario("rotated_credentials", status, code)


def test_a_missing_bucket_is_no_empty_folder(scenario):
    scenario("missing_bucket")


@pytest.mark.parametrize("methods", [["GET"], ["GET", "HEAD"]])
@pytest.mark.parametrize("status", [404, 408, 429, 500, 502, 504])
def test_only_an_internal_error_for_one_file_is_damage(scenario, status, methods):
    scenario("failing_file", status, methods, status == 500)


def test_a_conflict_is_retried_a_few_times(scenario):
    scenario("conflicts")


def test_a_follower_outlasts_a_404(scenario):
    scenario("follower_meets_404")


def test_a_survey_skips_the_parts_and_finds_what_follows_them(scenario):
    scenario("survey")
