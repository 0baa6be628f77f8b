"""Tests of the shop. pytikv's fixtures give each test a new, real store."""

import asyncio
import json
import queue
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from uuid import uuid4

import pytest
from fastapi.testclient import TestClient

import pytikv
from pytikv.model import Migrations, Table

from . import accounts, hashes, jobs, sales, tables, web
from .app import make_app, migrations

ADA = {"email": "ada@example.org", "password": "analytical engine"}


@pytest.fixture(autouse=True)
def cheap_hashes(monkeypatch):
    monkeypatch.setattr(hashes, "COST", (16, 8, 1))


@pytest.fixture
def shop(async_tikv_db, pytikv_leak_guard):
    with TestClient(make_app(lambda: async_tikv_db)) as client:
        log_in(client)
        yield client


def log_in(shop, credentials=ADA):
    shop.post("/customers", json=credentials)
    token = shop.post("/logins", json=credentials).json()["token"]
    shop.headers["Authorization"] = f"Bearer {token}"
    return token


def buy(shop, sku="desk", quantity=1, id=None):
    return shop.put(f"/orders/{id or uuid4()}", json={"sku": sku, "quantity": quantity})


def stock(shop, sku="desk"):
    return next(product["stock"] for product in shop.get("/products").json()["rows"] if product["sku"] == sku)


def test_the_migrations_match_the_tables(tmp_path):
    copy = Migrations(shutil.copytree(migrations.folder, tmp_path / "migrations"))
    declared = [one for one in vars(tables).values() if isinstance(one, Table)]
    assert copy.make(declared, "missing") is None, "run pytikv schema make"


def test_an_address_has_one_account(shop):
    spellings = ["grace@example.org", "Grace@example.org", "GRACE@EXAMPLE.ORG"]
    with ThreadPoolExecutor(3) as pool:
        responses = pool.map(lambda email: shop.post("/customers", json=ADA | {"email": email}), spellings)
    assert sorted(response.status_code for response in responses) == [201, 409, 409]


@pytest.mark.parametrize("wrong", [{"password": "difference engine"}, {"email": "nobody@example.org"}])
def test_wrong_credentials_are_refused(shop, wrong):
    assert shop.post("/logins", json=ADA | wrong).status_code == 401


def test_bad_input_is_refused_and_not_repeated(shop):
    def post(path, body):
        return shop.post(path, content=json.dumps(body), headers={"Content-Type": "application/json"})

    for email in (None, "ada", "ada\0@example.org", "ada\ud800@example.org", float("nan")):
        assert post("/customers", ADA | {"email": email}).status_code == 422
    assert ADA["password"] not in post("/logins", {"password": ADA["password"]}).text
    assert post("/logins", ADA | {"password": "analytical \ud800"}).status_code == 401
    for wrong in ({"quantity": 0}, {"quantity": True}, {"qty": 2}):
        assert shop.put(f"/orders/{uuid4()}", json={"sku": "desk"} | wrong).status_code == 422


def test_a_login_ends_when_it_expires_or_at_logout(shop, monkeypatch):
    assert shop.get("/orders").status_code == 200
    shop.delete("/logins/current")
    assert shop.get("/orders").status_code == 401
    monkeypatch.setattr(accounts, "LOGIN_TIME", timedelta(seconds=-1))
    log_in(shop)
    assert shop.get("/orders").status_code == 401


def test_a_closed_account_loses_its_logins_and_one_with_orders_stays(shop):
    assert shop.delete("/customers/current").status_code == 204
    assert shop.get("/orders").status_code == 401
    log_in(shop)
    buy(shop)
    assert shop.delete("/customers/current").status_code == 409
    assert len(shop.get("/orders").json()["rows"]) == 1


def test_the_staff_gets_the_sales_of_each_product(shop, monkeypatch):
    buy(shop, "lamp", 7)
    since = {"since": buy(shop, "lamp", 2).json()["placed"]}
    buy(shop, "lamp", 1)
    buy(shop, "desk", 1)
    monkeypatch.delenv("SHOP_STAFF_TOKEN", raising=False)
    assert shop.get("/reports/sales", params=since).status_code == 403
    monkeypatch.setenv("SHOP_STAFF_TOKEN", "for the staff")
    assert shop.get("/reports/sales", params=since).status_code == 403
    shop.headers["Authorization"] = "Bearer for the staff"
    assert shop.get("/reports/sales", params=since).json() == [
        {"sku": "desk", "orders": 1, "units": 1, "revenue_cents": 24900, "largest_cents": 24900},
        {"sku": "lamp", "orders": 2, "units": 3, "revenue_cents": 11700, "largest_cents": 7800},
    ]


def test_passwords_and_tokens_are_not_stored(shop):
    async def everything():
        return b"".join([key + value async for key, value in shop.app_state["db"].snapshot().scan()])

    token = log_in(shop)
    stored = shop.portal.call(everything).decode("latin-1")
    assert ADA["email"] in stored
    assert ADA["password"] not in stored
    assert token not in stored


def test_twenty_buyers_get_five_desks(shop):
    with ThreadPoolExecutor(20) as pool:
        statuses = sorted(pool.map(lambda _: buy(shop).status_code, range(20)))
    assert statuses == [200] * 5 + [409] * 15
    assert stock(shop) == 0


def test_a_repeated_order_buys_once(shop):
    id = uuid4()
    first, second = buy(shop, quantity=5, id=id).json(), buy(shop, quantity=5, id=id).json()
    assert (first["total_cents"], first["placed"]) == (124500, second["placed"])
    assert buy(shop, "lamp", id=id).status_code == 409
    assert buy(shop, "sofa").status_code == 404
    assert (stock(shop), stock(shop, "lamp")) == (0, 1000)


def test_customers_page_through_their_own_orders_newest_first(shop):
    ids = [buy(shop, "lamp").json()["id"] for _ in range(5)]
    first = shop.get("/orders", params={"limit": 3}).json()
    second = shop.get("/orders", params={"limit": 3, "cursor": first["cursor"]}).json()
    assert [order["id"] for order in first["rows"] + second["rows"]] == ids[::-1]
    assert second["cursor"] is None

    log_in(shop, ADA | {"email": "grace@example.org"})
    assert shop.get("/orders").json()["rows"] == []
    assert shop.get("/orders", params={"cursor": first["cursor"]}).status_code == 400


def test_orders_are_confirmed_although_the_mailer_fails_once(async_tikv_db, monkeypatch):
    async def send_confirmation(order):
        if failures:
            raise failures.pop()
        sent.put(str(order.id))

    sent, failures = queue.Queue(), [ConnectionError("the mail server is down")]
    monkeypatch.setattr(jobs, "send_confirmation", send_confirmation)
    monkeypatch.setattr(jobs, "RETRY_S", 0.01)
    with TestClient(make_app(lambda: async_tikv_db)) as shop:
        log_in(shop)
        for _ in range(3):
            assert buy(shop).json()["id"] == sent.get(timeout=30)
        _, *earlier = shop.get("/orders").json()["rows"]
    assert [order["status"] for order in earlier] == ["confirmed"] * 2
    assert sent.empty()


def test_a_store_that_cannot_watch_gets_one_warning_and_its_orders_are_confirmed(monkeypatch, capsys):
    async def send_confirmation(order):
        sent.put(str(order.id))

    sent = queue.Queue()
    monkeypatch.setattr(jobs, "send_confirmation", send_confirmation)
    monkeypatch.setattr(jobs, "RETRY_S", 0.01)
    with (
        pytikv.testing.ServerProcess(api_version="1") as server,
        TestClient(make_app(lambda: pytikv.connect_async(server.url))) as shop,
    ):
        log_in(shop)
        for _ in range(3):
            assert buy(shop).json()["id"] == sent.get(timeout=30)
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    (warning,) = (line["message"] for line in lines if "API v2" in line["message"] + str(line.get("error")))
    assert warning.startswith("a watch needs API v2: start `pytikv serve`")


def test_the_shop_stops_although_its_job_fails_at_that_moment(async_tikv_db, monkeypatch):
    async def follow_orders(db, lease):
        started.put(True)
        try:
            await asyncio.Future()
        finally:
            raise ConnectionError("the mail server is down")

    started = queue.Queue()
    monkeypatch.setattr(jobs, "follow_orders", follow_orders)
    with TestClient(make_app(lambda: async_tikv_db)):
        started.get(timeout=30)
    assert started.empty()


def test_logs_have_the_trace_id_and_metrics_count_calls(async_tikv_db, capsys):
    trace_id = uuid4().hex
    with TestClient(make_app(lambda: async_tikv_db)) as shop:
        shop.get("/products", headers={"traceparent": f"00-{trace_id}-00f067aa0ba902b7-01"})
        assert 'method="txn_commit"' in shop.get("/metrics").text
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    assert [line["trace_id"] for line in lines if line["message"] == "GET /products"] == [trace_id]


def test_a_bug_is_logged_with_the_trace_id(async_tikv_db, capsys, monkeypatch):
    monkeypatch.setattr(sales, "products", None)
    with TestClient(make_app(lambda: async_tikv_db)) as shop:
        assert shop.get("/products").status_code == 500
    (line,) = (json.loads(line) for line in capsys.readouterr().err.splitlines() if "Traceback" in line)
    assert line["trace_id"]


def test_a_request_without_time_changes_nothing(shop, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(web, "REQUEST_TIME_S", 0)
        response = buy(shop)
    assert (response.status_code, response.headers["Retry-After"]) == (503, "1")
    assert stock(shop) == 5


def test_an_order_in_doubt_can_be_repeated(clean_tikv_server):
    async def lose_response(rpc, proceed):
        response = await proceed(rpc)
        if rpc.name in lost:
            raise pytikv.DeadlineExceeded("the response is lost")
        return response

    lost = set()
    connect = pytikv.connect_async
    with TestClient(make_app(lambda: connect(clean_tikv_server.url, interceptors=[lose_response]))) as shop:
        log_in(shop)
        assert buy(shop, "lamp").status_code == 200
        id = uuid4()
        lost.update({"KvPrewrite", "KvCheckTxnStatus"})
        response = buy(shop, id=id)
        lost.clear()
        assert (response.status_code, response.json()["outcome"]) == (504, "undetermined")
        assert buy(shop, id=id).status_code == 200
        assert stock(shop) == 4
