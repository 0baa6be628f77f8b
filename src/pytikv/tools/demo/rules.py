"""Show that rules hold under concurrency, and that two releases of a program can share a table.

Each scene returns what happened as text, and compares it with what must happen. The client must be strict.
"""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from pytikv import Transaction, TransactionClient
from pytikv.model import Table, UniqueViolation
from pytikv.tools.demo.queries import Answers
from pytikv.tools.demo.tables import PREFIX

_GUESTS: Final = 8
_SEATS: Final = 3
_MEETING_S: Final = 5.0


@dataclasses.dataclass
class Booking:
    flight: str
    guest: int


@dataclasses.dataclass
class Guest:
    id: int
    email: str
    city: str


@dataclasses.dataclass
class GuestWithMiles(Guest):
    """The class of the next release."""

    miles: int = 0


bookings = Table("booking", Booking, key=("flight", "guest"), prefix=PREFIX)
old_guests = Table("guest", Guest, key="id", unique=["email"], prefix=PREFIX)
new_guests = Table("guest", GuestWithMiles, key="id", unique=["email"], prefix=PREFIX)


def show_rules(db: TransactionClient, answers: Answers) -> dict[str, str]:
    """Play all scenes on empty tables. Return the outcome of each by its title."""
    bookings.truncate(db)
    old_guests.truncate(db)
    return {
        f"{_GUESTS} guests count the bookings at the same moment, and each sees a free seat": _book(db, answers),
        f"{_GUESTS} guests register with the same email at once": _register(db, answers),
        "A new release adds the field miles, while the old release still writes the row": _deploy(db, answers),
    }


def _book(db: TransactionClient, answers: Answers) -> str:
    all_have_counted = threading.Barrier(_GUESTS)
    attempts: list[int] = []

    def book(txn: Transaction, guest: int) -> None:
        sold = bookings.select(flight="UA15").count(txn)
        if guest not in attempts:
            # Without this meeting, each guest could be done before the next thread starts.
            with contextlib.suppress(threading.BrokenBarrierError):
                all_have_counted.wait(_MEETING_S)
        attempts.append(guest)
        if sold < _SEATS:
            bookings.insert(txn, Booking("UA15", guest))

    with ThreadPoolExecutor(_GUESTS) as pool:
        list(pool.map(lambda guest: db.run(book, guest), range(_GUESTS)))
    sold = bookings.select(flight="UA15").count(db)
    answers.compare(f"{sold} bookings for {_SEATS} seats", sold, _SEATS)
    return f"{sold} of {_SEATS} seats sold, after {len(attempts) - _GUESTS} automatic retries"


def _register(db: TransactionClient, answers: Answers) -> str:
    def register(guest: int) -> bool:
        try:
            old_guests.insert(db, Guest(guest, "bob@example.org", "Rome"))
        except UniqueViolation:
            return False
        return True

    with ThreadPoolExecutor(_GUESTS) as pool:
        accepted = sum(pool.map(register, range(_GUESTS)))
    answers.compare(f"{accepted} guests with one email", accepted, 1)
    return f"{accepted} accepted, {_GUESTS - accepted} refused with UniqueViolation"


def _deploy(db: TransactionClient, answers: Answers) -> str:
    ada = Guest(_GUESTS, "ada@example.org", "Oslo")
    old_guests.insert(db, ada)
    new_guests.update(db, ada.id, miles=1400)
    old_guests.put(db, dataclasses.replace(ada, city="Bergen"))
    found = new_guests.get(db, ada.id)
    answers.compare(f"the row of two releases, {found}", found, GuestWithMiles(ada.id, ada.email, "Bergen", 1400))
    return f"the new one sets the miles, the old one the city: {found}"
