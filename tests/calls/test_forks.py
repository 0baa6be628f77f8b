"""What a forked child keeps of the blocks around the fork."""

import multiprocessing

import pytest

from pytikv.calls.current import context, current_ambient, deadline
from tests.support.forking import forked


def has_settings():
    return current_ambient() is not None


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_worker_of_multiprocessing_starts_outside_all_blocks():
    with deadline(0), context(tenant_id="acme", user_token="token", service_class="core"):
        with multiprocessing.get_context("fork").Pool(1) as pool:
            assert not pool.apply(has_settings)
        assert has_settings()


def test_a_plain_fork_stays_in_its_block_until_it_leaves_it():
    def child():
        is_kept = current_ambient() == inside
        block.__exit__(None, None, None)
        return is_kept, has_settings()

    with deadline(60) as block:
        inside = current_ambient()
        assert forked(child) == (True, False)
