"""The responses of PD's HTTP API: statuses and texts that a real PD gave to the same requests."""

import asyncio
import http.client
import json
import logging
import threading

import pytest

from pytikv.cluster.errors import ClusterError
from pytikv.cluster.report import Pages
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.pd.scheduling.cluster_view import Schedule
from pytikv.server.pd.state.region_map import RegionMap

OK = "The config is updated."
OUT_OF_RANGE = 'strconv.ParseUint: parsing "99999999999999999999": value out of range'
EXISTED = "[PD:scheduler:ErrSchedulerExisted]scheduler existed"
NO_RULES = "[PD:placement:ErrPlacementDisabled]placement rules feature is disabled"


def invalid(text: str) -> dict:
    return {"code": "input", "msg": text, "data": {}}


def not_a_number(text: str, function: str = "ParseUint") -> str:
    return f'strconv.{function}: parsing "{text}": invalid syntax'


def no_region(number: int) -> str:
    return f"[PD:region:ErrRegionNotFound]region {number} not found"


def no_store(number: int) -> str:
    return f"[PD:core:ErrStoreNotFound]store {number} not found"


async def ask(cluster, method: str, path: str, body: str | None = None):
    """Return the status, the content type and the text of a response."""

    def send():
        connection = http.client.HTTPConnection(cluster.process.urls[0].removeprefix("http://"), timeout=10)
        connection.request(method, path if path.startswith("/") else f"/pd/api/v1/{path}", body)
        answer = connection.getresponse()
        found = answer.status, answer.headers["Content-Type"], answer.read().decode()
        connection.close()
        return found

    return await asyncio.to_thread(send)


async def check(cluster, expected) -> None:
    """Compare responses to requests such as `POST config {}`, in order."""
    for request, status, value in expected:
        method, path, *body = request.split(" ", 2)
        found = await ask(cluster, method, path, *body)
        assert (found[0], json.loads(found[2])) == (status, value), request


@pytest.mark.long
def test_errors(run):
    """No request changes anything."""
    expected = [
        ("GET store/x", 400, invalid(not_a_number("x"))),
        ("GET store/-1", 400, invalid(not_a_number("-1"))),
        ("GET store/99999999999999999999", 400, invalid(OUT_OF_RANGE)),
        ("GET store/999", 404, no_store(999)),
        ("GET stores?state=x", 500, not_a_number("x", "Atoi")),
        ("GET stores/check?state=bogus", 400, "unknown StoreState: bogus"),
        ("GET stores/progress", 400, "need query parameters"),
        ("GET region/id/x", 400, not_a_number("x")),
        ("GET region/id/999", 404, no_region(999)),
        ("GET region/key/6g?format=hex", 400, "encoding/hex: invalid byte: U+0067 'g'"),
        ("GET region/key/616?format=hex", 400, "encoding/hex: odd length hex string"),
        ("GET regions/key?key=a&limit=x", 400, not_a_number("x", "Atoi")),
        ("GET regions/store/x", 400, not_a_number("x", "Atoi")),
        ("GET regions/store/1?type=bogus", 400, "unknown sub tree region type bogus"),
        ("GET regions/keyspace/id/99", 400, "[PD:keyspace:ErrKeyspaceNotFound]keyspace does not exist"),
        ("GET regions/sibling/999", 404, no_region(999)),
        ("GET hotspot/regions/read?store_id=x", 400, "invalid store id: x"),
        ("GET operators/999", 500, "[PD:operator:ErrOperatorNotFound]operator not found"),
        ("GET config/rules", 412, NO_RULES),
        ("POST config/rule {}", 412, NO_RULES),
        ("DELETE store/x", 400, invalid(not_a_number("x"))),
        ("DELETE store/999", 404, no_store(999)),
        ('POST store/999/label {"zone": "a"}', 500, "[PD:cluster:ErrInvalidStoreID]invalid store id 999, not found"),
        ("POST store/1/label", 400, invalid("unexpected end of JSON input")),
        ('DELETE store/1/label "none"', 500, "the label key none does not exist"),
        ('POST store/1/weight {"leader": 2}', 400, "region weight unset"),
        ('POST store/1/weight {"leader": -2, "region": 1}', 400, "bad format leader weight"),
        ('POST store/999/weight {"leader": 1, "region": 1}', 500, no_store(999)),
        ('POST store/1/limit {"type": "add-peer"}', 400, "rate unset"),
        ('POST store/1/limit {"rate": -1}', 400, "invalid rate which should be larger than 0"),
        ('POST stores/limit {"rate": 17, "type": "bogus"}', 400, "unknown type"),
        ("POST store/1/state?state=Bogus", 400, "invalid state Bogus"),
        ("POST operators {}", 400, "missing operator name"),
        ("POST operators", 400, invalid("unexpected end of JSON input")),
        ('POST operators {"name": "bogus"}', 400, "unknown operator"),
        ('POST operators {"name": "transfer-leader"}', 400, "missing region id"),
        ('POST operators {"name": "split-region", "region_id": 999}', 500, no_region(999)),
        ("DELETE operators/999", 500, "[PD:operator:ErrOperatorNotFound]operator not found"),
        ("POST regions/split {}", 400, "split_keys should be provided."),
        ('POST regions/split {"split_keys": ["6g"]}', 500, "encoding/hex: invalid byte: U+0067 'g'"),
        ("POST regions/scatter {}", 500, "regions_id is invalid"),
        ("POST schedulers {}", 400, "missing scheduler name"),
        ('POST schedulers {"name": "bogus"}', 400, "unknown scheduler"),
        ('POST schedulers {"name": "balance-leader-scheduler"}', 400, EXISTED),
        ('POST schedulers {"name": "evict-leader-scheduler"}', 400, "missing store id"),
        ('POST schedulers {"name": "evict-leader-scheduler", "store_id": 999}', 400, no_store(999)),
        ("DELETE schedulers/bogus", 404, "[PD:scheduler:ErrSchedulerNotFound]scheduler not found"),
        ("GET /pd/api/v2/keyspaces/none", 500, "[PD:keyspace:ErrKeyspaceNotFound]keyspace does not exist"),
        ("GET /pd/api/v2/keyspaces/id/x", 500, "invalid keyspace id"),
        ("GET /pd/api/v2/keyspaces?limit=x", 400, not_a_number("x", "ParseInt")),
    ]  # fmt: skip

    async def body(cluster):
        assert await cluster.join() == 1
        await check(cluster, expected)

    run(body)


def test_statuses_without_json(run):
    async def body(cluster):
        status, kind, text = await ask(cluster, "GET", "stores")
        assert (status, kind) == (500, "application/json; charset=UTF-8")
        assert json.loads(text) == (
            "[PD:cluster:ErrNotBootstrapped]TiKV cluster not bootstrapped, please start TiKV first"
        )
        await cluster.join()
        assert (await ask(cluster, "GET", "regions/check/bogus"))[0] == 404
        for method, path, status in (("POST", "stores", 405), ("PUT", "stores", 405), ("PATCH", "none", 404)):
            assert (await ask(cluster, method, path))[0] == status
        for path in ("ping", "/pd/ping", "/pd/api/v2/ready"):
            assert (await ask(cluster, "GET", path))[::2] == (200, "")
        assert (await ask(cluster, "GET", "/health"))[2] == '{"health":"true","reason":""}'
        # Lists of regions are compact, with the content type of plain bytes.
        status, kind, text = await ask(cluster, "GET", "regions/store/99")
        assert (status, kind, text) == (200, "application/octet-stream", '{"count":0,"regions":[]}')

    run(body)


def test_long_lists_do_not_stop_pd(run, monkeypatch):
    began, may_end, scan = threading.Event(), threading.Event(), RegionMap.scan

    def slow_scan(self, *arguments):
        began.set()
        assert may_end.wait(10)
        return scan(self, *arguments)

    async def body(cluster):
        await cluster.join()
        monkeypatch.setattr(RegionMap, "scan", slow_scan)
        page = asyncio.ensure_future(cluster.http("stats/region"))
        await cluster.until(began.is_set)
        assert (await cluster.call("AllocID")).id > 0
        may_end.set()
        assert (await page)[1]["count"] == 1

    run(body)


@pytest.mark.long
def test_changes_of_the_configuration(run):
    type_error = "json: cannot unmarshal {} into Go struct field ScheduleConfig.leader-schedule-limit of type uint64"
    bool_error = "json: invalid use of ,string struct tag, trying to unmarshal {} into bool"
    expected = [
        ('POST config {"max-replicas": 2, "schedule.leader-schedule-limit": 5}', 200, OK),
        ('POST config {"max-store-down-time": "1h", "low-space-ratio": 0.9}', 200, OK),
        ('POST config {"location-labels": "zone,host"}', 200, OK),
        ('POST config/schedule {"region-schedule-limit": 9, "bogus": 4}', 200, OK),
        ('POST config/replicate {"isolation-level": "zone"}', 200, OK),
        ("POST config {}", 200, OK),
        ('POST config {"leader-schedule-limit": "5"}', 400, type_error.format("string")),
        ('POST config {"leader-schedule-limit": -5}', 400, type_error.format("number -5")),
        ('POST config/schedule {"leader-schedule-limit": "x"}', 400, invalid(type_error.format("string"))),
        ('POST config {"enable-location-replacement": true}', 400, bool_error.format("unquoted value")),
        ('POST config {"max-store-down-time": "bogus"}', 400, 'time: invalid duration "bogus"'),
        ('POST config {"max-store-down-time": 5}', 400, "invalid syntax"),
        ('POST config {"low-space-ratio": 1.9}', 400, "low-space-ratio should between 0 and 1"),
        ('POST config {"key-type": "bogus"}', 400, "key-type bogus is invalid"),
        ('POST config {"bogus": 3}', 400, "config item bogus not found"),
        ('POST config {"schedule.bogus": 3}', 400, "config item bogus not found"),
        ('POST config {"bogus.bogus": 3}', 400, "config prefix bogus not found"),
        ('POST config {"lease": 3}', 400, "config prefix lease not found"),
        ("POST config", 400, "unexpected end of JSON input"),
        ("POST config []", 400, "json: cannot unmarshal array into Go value of type map[string]interface {}"),
        ('POST config {"a', 400, "unexpected end of JSON input"),
    ]

    async def body(cluster):
        await cluster.join()
        await check(cluster, expected)
        # The second round runs after a restart.
        for _ in range(2):
            _, config = await cluster.http("config")
            schedule, replication = config["schedule"], config["replication"]
            assert (schedule["leader-schedule-limit"], schedule["region-schedule-limit"]) == (5, 9)
            assert (schedule["max-store-down-time"], schedule["low-space-ratio"]) == ("1h0m0s", 0.9)
            assert (replication["location-labels"], replication["isolation-level"]) == ("zone,host", "zone")
            assert (await cluster.http("cluster"))[1]["max_peer_count"] == 2
            wanted = Schedule(2, ("zone", "host"), 3600, 5, 9)
            assert cluster.process.pd.config.schedule == wanted
            await cluster.stop()
            await cluster.start()

    run(body)


def test_a_whole_section_can_be_sent_back(run):
    async def body(cluster):
        await cluster.join()
        _, schedule = await cluster.http("config/schedule")
        schedule["leader-schedule-limit"] = 7
        schedule["store-limit"]["1"]["add-peer"] = 30
        assert await cluster.http("config/schedule", "POST", schedule) == (200, OK)
        assert (await cluster.http("config/schedule"))[1] == schedule
        assert (await cluster.http("stores/limit"))[1] == {"1": {"add-peer": 30, "remove-peer": 15}}
        status, error = await cluster.http("config/schedule", "POST", {"store-limit": {"1": 5}})
        assert (status, "add-peer" in error["msg"]) == (400, True)

    run(body)


def test_temporary_options(run):
    """Backups lower some limits for as long as they run."""
    name = "schedule.leader-schedule-limit"
    expected = [
        ('POST config?ttlSecond=300 {"schedule.leader-schedule-limit": 0}', 200, "The ttl config is updated."),
        ('POST config?ttlSecond=300 {"schedule.bogus": 0.9}', 400, "unsupported ttl config schedule.bogus"),
        ('POST config?ttlSecond=x {"schedule.leader-schedule-limit": 0}', 400, not_a_number("x", "Atoi")),
        ('POST config {"leader-schedule-limit": 7}', 400, f"need to clean up TTL first for {name}"),
    ]

    async def body(cluster):
        await cluster.join()
        await check(cluster, expected)
        pd = cluster.process.pd
        assert pd.config.schedule.leader_limit == 0
        assert (await cluster.http("config/schedule"))[1]["leader-schedule-limit"] == 64
        request = 'POST config?ttlSecond=0 {"schedule.leader-schedule-limit": 0}'
        await check(cluster, [(request, 200, "The ttl config is deleted.")])
        assert pd.config.schedule.leader_limit == 64

    run(body)


def test_labels_weights_and_limits(run):
    labels = "The store's label is updated."

    async def body(cluster):
        assert await cluster.join() == 1
        await check(
            cluster,
            [
                ("GET labels", 200, None),
                ('POST store/1/label {"zone": "a", "host": "h1"}', 200, labels),
                ('POST store/1/label {"Zone": "b"}', 200, labels),
                ("GET labels", 200, [{"key": "zone", "value": "b"}, {"key": "host", "value": "h1"}]),
                ('DELETE store/1/label "host"', 200, "The label host is deleted for store 1."),
                ('POST store/1/weight {"leader": 2, "region": 0.5}', 200, "The store's weight is updated."),
                ('POST store/1/limit {"rate": 20, "type": "add-peer"}', 200, "The store's limit is updated."),
                ("GET stores/limit", 200, {"1": {"add-peer": 20, "remove-peer": 15}}),
                ('POST stores/limit {"rate": 17}', 200, "Set store limit successfully."),
                ("GET stores/limit", 200, {"1": {"add-peer": 17, "remove-peer": 17}}),
            ],
        )
        assert (await cluster.http("labels/stores?name=zone&value=B"))[1]["count"] == 1
        assert (await cluster.http("labels/stores?name=zone&value=c"))[1]["count"] == 0
        # A restarted store registers again. It does not know these labels.
        assert not (await cluster.call("PutStore", store=cluster.store(1))).header.HasField("error")
        _, shown = await cluster.http("store/1")
        assert shown["store"]["labels"] == [{"key": "zone", "value": "b"}]
        assert (shown["status"]["leader_weight"], shown["status"]["region_weight"]) == (2, 0.5)
        assert (shown["status"]["leader_score"], shown["status"]["region_score"]) == (0.5, 2)

    run(body)


def voters(cluster) -> set[int]:
    (region,) = cluster.regions.values()
    return {peer.store_id for peer in region.peers if peer.role == metapb.Voter}


def test_leaders_are_evicted_from_a_store(run):
    """Tools do this before they restart a store."""
    name = "evict-leader-scheduler"

    async def body(cluster):
        stores = [await cluster.join() for _ in range(3)]
        (region_id,) = cluster.regions
        await cluster.until(lambda: voters(cluster) == set(stores))
        old = cluster.leaders[region_id]
        wanted = f'POST schedulers {{"name": "{name}", "store_id": {old}}}'
        await check(cluster, [(wanted, 200, "The scheduler is created.")])
        await cluster.until(lambda: cluster.leaders[region_id] != old)
        assert name in (await cluster.http("schedulers"))[1]
        assert list((await cluster.http(f"scheduler-config/{name}/list"))[1]["store-id-ranges"]) == [str(old)]
        assert (await cluster.http(f"store/{old}"))[1]["status"]["pause_leader_transfer_in"] is True
        await check(
            cluster,
            [
                (wanted, 200, "The scheduler has been applied to the store."),
                (f"DELETE schedulers/{name}-{old}", 200, None),
                (f"DELETE schedulers/{name}-{old}", 404, None),
            ],
        )
        assert name not in (await cluster.http("schedulers"))[1]

    run(body)


def test_leaders_are_shuffled(run):
    async def body(cluster):
        stores = [await cluster.join() for _ in range(3)]
        (region_id,) = cluster.regions
        await cluster.until(lambda: voters(cluster) == set(stores))
        name, led = "shuffle-leader-scheduler", set()
        await check(cluster, [(f'POST schedulers {{"name": "{name}"}}', 200, "The scheduler is created.")])
        await cluster.until(lambda: led.add(cluster.leaders[region_id]) or led == set(stores))
        await check(cluster, [(f"DELETE schedulers/{name}", 200, "The scheduler is removed.")])

    run(body)


def test_replicas_move_to_the_chosen_stores(run):
    async def body(cluster):
        stores = [await cluster.join() for _ in range(4)]
        (region_id,) = cluster.regions
        await cluster.until(lambda: len(voters(cluster)) == 3 and len(cluster.regions[region_id].peers) == 3)
        for _ in range(2):
            old = cluster.leaders[region_id]
            (new,) = set(stores) - voters(cluster)
            wanted = {"name": "transfer-peer", "region_id": region_id, "from_store_id": old, "to_store_id": new}
            assert await cluster.http("operators", "POST", wanted) == (200, "The operator is created.")
            await cluster.until(lambda old=old: voters(cluster) == set(stores) - {old})
        for _ in range(500):
            if not (await cluster.http("operators"))[1]:
                break
            await asyncio.sleep(0.02)
        last = "status: SUCCESS, operator: admin-move-peer"
        assert (await cluster.http(f"operators/{region_id}"))[1].startswith(last)

    run(body)


def test_commands_show_why_pd_refuses(run):
    async def body(cluster):
        await cluster.join()
        (region_id,) = cluster.regions
        wanted = {"name": "transfer-leader", "region_id": region_id, "to_store_id": 99}
        address = cluster.process.urls[0].removeprefix("http://")
        with pytest.raises(ClusterError, match="PD refused the request: region has no voter in store 99"):
            await asyncio.to_thread(Pages().pd, [address], "operators", "POST", wanted)

    run(body)


def test_keyspaces(run):
    async def body(cluster):
        created = json.loads((await ask(cluster, "POST", "/pd/api/v2/keyspaces", '{"name": "one"}'))[2])
        assert (created["id"], created["name"], created["state"]) == (1, "one", "ENABLED")
        for path in ("one", "id/1"):
            assert json.loads((await ask(cluster, "GET", f"/pd/api/v2/keyspaces/{path}"))[2]) == created
        page = json.loads((await ask(cluster, "GET", "/pd/api/v2/keyspaces?limit=1"))[2])
        assert ([one["name"] for one in page["keyspaces"]], page["next_page_token"]) == (["DEFAULT"], "1")
        page = json.loads((await ask(cluster, "GET", "/pd/api/v2/keyspaces?limit=1&page_token=1"))[2])
        assert (page["keyspaces"], page["next_page_token"]) == ([created], "")
        used = "[PD:keyspace:ErrKeyspaceExists]keyspace already exists"
        illegal = "illegal keyspace name o ne, should contain only alphanumerical and underline"
        default = "[PD:keyspace:ErrModifyDefaultKeyspace]cannot modify default keyspace's state"
        path = "/pd/api/v2/keyspaces"
        await check(
            cluster,
            [
                (f'POST {path} {{"name": "one"}}', 500, used),
                (f'POST {path} {{"name": "o ne"}}', 500, illegal),
                (f'PUT {path}/DEFAULT/state {{"state": "DISABLED"}}', 500, default),
                (f'PUT {path}/one/state {{"state": "bogus"}}', 400, {}),
            ],
        )

    run(body)


def test_changes_of_a_keyspace(run):
    async def change(cluster, method: str, what: str, body: str):
        status, _, text = await ask(cluster, method, f"/pd/api/v2/keyspaces/one/{what}", body)
        return status, json.loads(text)

    async def body(cluster):
        await ask(cluster, "POST", "/pd/api/v2/keyspaces", '{"name": "one", "config": {"a": "b"}}')
        status, changed = await change(cluster, "PATCH", "config", '{"config": {"a": null, "c": "d"}}')
        assert (status, changed["config"]) == (200, {"c": "d"})
        for state in ("disabled", "ENABLED", "disabled", "archived"):
            status, changed = await change(cluster, "PUT", "state", f'{{"state": "{state}"}}')
            assert (status, changed["state"]) == (200, state.upper())
        await cluster.stop()
        await cluster.start()
        why = "cannot change keyspace state from ARCHIVED to ENABLED"
        assert await change(cluster, "PUT", "state", '{"state": "ENABLED"}') == (500, why)

    run(body)


def test_the_level_of_the_log(run):
    log = logging.getLogger("pytikv.server")
    before = log.level

    async def body(cluster):
        await check(
            cluster,
            [
                ('POST admin/log "error"', 200, "The log level is updated."),
                ('POST admin/log "bogus"', 400, "log level bogus is illegal"),
                ('POST config {"log.level": []}', 400, "log level [] is illegal"),
            ],
        )
        assert not log.isEnabledFor(logging.WARNING)
        assert (await cluster.http("config"))[1]["log"]["level"] == "error"
        await check(cluster, [('POST config {"log.level": "debug"}', 200, OK)])
        assert log.isEnabledFor(logging.DEBUG)

    try:
        run(body)
    finally:
        log.setLevel(before)
