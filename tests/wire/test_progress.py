"""Which transfers move the deadline of a request. The request here waits from 10 to 15, and at most until 40."""

from pytikv.wire.progress import Progress

STREAM = 1


def moved(progress):
    return progress.moved(15, (10, 40), STREAM)


def test_updates_count_until_they_cover_the_request():
    progress = Progress()
    progress.note_update(9, STREAM, 100, unread=900)
    progress.note_update(10.5, STREAM + 2, 100, unread=900)
    assert moved(progress) == 15
    # The store goes on reading later requests, but never responds to this one.
    for second in range(11, 20):
        progress.note_update(second, STREAM, 100, unread=300)
    assert moved(progress) == 18
    assert progress.moved(15, None, STREAM) == 15


def test_pongs_count_for_all_streams_until_they_cover_the_request():
    progress = Progress()
    progress.note_update(10.1, STREAM, 400, unread=400)
    for second in range(11, 20):
        progress.note_update(second, 0, 100, unread=400)
    assert moved(progress) == 19


def test_other_responses_add_only_the_time_of_their_transfer():
    progress = Progress()
    progress.note_receiving(8, 10.5)
    progress.note_receiving(12, 12.25)
    progress.note_receiving(12.25, 12.5)
    assert moved(progress) == 16
    progress.note_receiving(13, 100)
    assert moved(progress) == 40


def test_a_request_whose_first_update_is_forgotten_gets_no_more_time():
    progress = Progress()
    for number in range(10_000):
        progress.note_update(11 + number / 10_000, STREAM, 100, unread=100)
    assert moved(progress) == 15
