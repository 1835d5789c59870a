"""The dashboard's views of data, clients and history, in a real browser."""

import base64
import contextlib
import json
import re

import pytest

import blobs
import test_dashboard
from conftest import Cluster, http, wait_until
from purging import client, create, described
from test_dashboard import LOCAL, MARKUP

page = test_dashboard.page
# Each member, and its text on the page.
MEMBERS = {f"m{number}".encode(): f"m{number}" for number in range(60)} | {
    MARKUP.encode(): MARKUP,
    b"\xff\x00": r"\xff\x00",
    b"x" * 3000: "x" * 500 + "… 3000 bytes",
}
TEN_HOURS_OR_LESS = r"(10 h|9 h \d+ min( \d+ s)?)"


@pytest.fixture(scope="module")
def nodes():
    with contextlib.closing(Cluster(3, ("--request-timeout-ms", "30000"))) as cluster:
        create(cluster.nodes, "app", "--preset", "strong")
        yield cluster.nodes


def show_key(page, bucket, key):
    page.show(f"keys?bucket={bucket}&key={base64.urlsafe_b64encode(key.encode()).decode().rstrip('=')}")
    page.settle()


def all_rows(page, label, within="#view"):
    """The rows of a table on this page and all later pages."""
    rows = []
    while True:
        assert len(page.rows(label)) <= 25
        rows += page.rows(label)
        if "Next page" not in page.text(within):
            return rows
        page.follow("Next page", within)


def post(node, path, **fields):
    status, body, _ = http(node, "POST", path, data=json.dumps(fields).encode())
    assert status == 200, body
    return json.loads(body)


def assert_accessible(page):
    for width, scheme in ((360, "dark"), (1280, "light")):
        page.look(width, scheme=scheme)
        assert page.barriers() == []


def test_search_finds_each_match_with_its_type_ttl_and_size(nodes, page):
    store = client(nodes[0])
    store.mset({f"user:{number}": "abc" for number in range(600)})
    store.hset("user:h7", mapping={"a": 1, "b": 2})
    store.expire("user:h7", 36_000)
    page.open(nodes[1], "keys")
    page.settle()
    page.tab_to("key")
    page.ask("Input.insertText", text="user:*7")
    page.press("Enter")
    page.settle()
    *strings, last = sorted(all_rows(page, "Keys"))
    assert strings == sorted([f"user:{number}", "string", "none", "", "3 B"] for number in range(7, 600, 10))
    assert re.fullmatch(rf"user:h7,hash,{TEN_HOURS_OR_LESS},2 fields,\d+ B", ",".join(last))
    page.show("keys?match=user&type=hash")
    page.settle()
    assert [row[0] for row in all_rows(page, "Keys")] == ["user:h7"]
    for query, text in (("match=no*", "no matching key"), ("key=!", "not base64"), ("cursor=x", "Invalid cursor")):
        page.show(f"keys?{query}")
        page.wait_for(text)


def test_names_with_wildcards_exact_ttls_and_swapped_databases(nodes, page):
    (store, *_) = create(nodes, "left", "--preset", "strong")
    create(nodes, "right")
    names = ["cart[1]", r"App\Models\User:1", "page?id=1"]
    store.mset(dict.fromkeys([*names, "cart1", "page-id=1"], "found"))
    page.open(nodes[0], "keys?bucket=left")
    page.settle()
    for name in names:
        page.run("document.querySelector('[name=key]').select()")
        page.ask("Input.insertText", text=name)
        page.press("Enter")
        page.settle()
        assert [row[0] for row in page.rows("Keys")] == [name]
        assert page.text(".value") == "found"
    for query, name in ((r"match=App\Models\*", names[1]), ("match=cart[0-9]&syntax=glob", "cart1")):
        page.show(f"keys?bucket=left&{query}")
        page.settle()
        assert [row[0] for row in page.rows("Keys")] == [name]

    store.expire("cart1", 8971)
    show_key(page, "left", "cart1")
    minutes, seconds = re.search(r"expires in 2 h (\d+) min(?: (\d+) s)?", page.text(".facts")).groups("0")
    assert store.ttl("cart1") <= 7200 + 60 * int(minutes) + int(seconds) <= 8971

    left, right = (described(nodes[0], name)["number"] for name in ("left", "right"))
    store.swapdb(left, right)
    page.show("queues?bucket=left")
    page.wait_for(f"Lists in left (db {right})")
    assert page.text("option:checked") == f"left (db {right})"


def test_pages_have_each_member_once_and_as_text(nodes, page):
    texts = list(MEMBERS.values())
    page.open(nodes[1], "keys")
    for bucket in ("default", "app"):
        store = client(nodes[0], bucket)
        store.hset("hash", mapping={member: member for member in MEMBERS})
        store.sadd("set", *MEMBERS)
        store.zadd("zset", {member: rank + 0.5 for rank, member in enumerate(MEMBERS)})
        for key, expected in (
            ("hash", [[text, text] for text in texts]),
            ("set", [[text] for text in texts]),
            ("zset", [[str(rank), text, f"{rank}.5"] for rank, text in enumerate(texts)]),
        ):
            show_key(page, bucket, key)
            assert sorted(all_rows(page, "Content", ".stack")) == sorted(expected), (bucket, key)
    store.rpush("list", *MEMBERS)
    show_key(page, "app", "list")
    assert all_rows(page, "Content", ".stack") == [[str(index), text] for index, text in enumerate(texts)]
    for member in MEMBERS:
        store.xadd("stream", {"f": member})
    show_key(page, "app", "stream")
    assert_accessible(page)
    assert [row[1] for row in all_rows(page, "Content", ".stack")] == [f"f{text}" for text in reversed(texts)]


def test_million_members_and_huge_members_come_in_small_pages(page):
    with contextlib.closing(Cluster(1, ("--request-timeout-ms", "30000"))) as cluster:
        (store,) = create(cluster.nodes, "app", "--preset", "strong")
        for begin in range(0, 1_000_000, 20_000):
            store.rpush("million", *range(begin, begin + 20_000))
        for _ in range(22):
            store.rpush("huge", "€" * 350_000)
        page.open(cluster.nodes[0], "keys")
        show_key(page, "app", "million")
        assert "1,000,000 elements" in page.text(".facts") and page.rows("Content")[-1] == ["24", "24"]
        page.follow("Last page")
        assert page.rows("Content")[-1] == ["999,999", "999999"] and "Next page" not in page.text("#view")
        show_key(page, "app", "huge")
        assert all_rows(page, "Content") == [[str(index), "€" * 500 + "… 1050000 bytes"] for index in range(22)]
        assert page.run("Math.max(...performance.getEntriesByType('resource').map(r => r.decodedBodySize))") < 200_000


def test_queues_locks_and_groups_show_their_backlog(nodes, page):
    page.open(nodes[1], "queues")
    page.wait_for("There is no queue yet")
    page.show("locks")
    page.wait_for("There is no lock yet")
    assert [http(nodes[1], "GET", f"/v1/buckets/{name}")[0] for name in ("queues", "locks")] == [404, 404]
    token = post(nodes[0], "/v1/locks/door", holder=MARKUP, ttl_ms="10h")["token"]
    page.activate("Refresh")
    page.wait_for("door")
    ((*lock, left),) = page.rows("Locks")
    assert lock == ["door", MARKUP, str(token)] and re.fullmatch(TEN_HOURS_OR_LESS, left)
    assert_accessible(page)

    post(nodes[0], "/v1/queues/mails/send", messages=[{"body": "a", "attempts": 1}] * 7)
    first, *_ = post(nodes[0], "/v1/queues/mails/receive", count=3)["messages"]
    post(nodes[0], "/v1/queues/mails/release", receipts=[first["receipt"]])
    page.follow("Queues")
    assert page.rows("Queues") == [["mails", "4", "2", "1", "7", "0"]]
    assert_accessible(page)

    store = client(nodes[0], "app")
    for number in range(1, 10):
        store.xadd("orders", {"n": number}, id=f"{number}-0")
    store.xgroup_create("orders", b"g\xff", 0)
    store.xreadgroup(b"g\xff", MARKUP, {"orders": ">"}, count=2)
    page.follow("Consumer groups")
    assert page.rows("Consumer groups") == [["orders", r"g\xff", "7", "2", "1", "2-0"]]
    page.follow(r"g\xff")
    assert [row[:2] for row in page.rows("Consumers")] == [[MARKUP, "2"]]
    assert_accessible(page)


def lengths(page, label):
    """The length of each key, and the change of its trend."""
    return {key: (length, trend.split(" ")[0]) for key, length, trend in page.rows(label)}


def test_lists_and_streams_show_their_length_and_its_trend(nodes, page):
    (store, *_) = create(nodes, "jobs", "--preset", "strong")
    store.rpush("queue:mail", *range(1500))
    store.rpush(MARKUP, "a", "b")
    store.xadd("events", {"n": 1})
    store.set("other", "v")
    page.open(nodes[1], "queues?bucket=jobs")
    page.settle()
    assert [row[:2] for row in page.rows("Lists")] == [["queue:mail", "1,500"], [MARKUP, "2"]]
    store.rpush("queue:mail", *range(40))
    store.delete(MARKUP)
    expected = {"queue:mail": ("1,540", "+40"), MARKUP: ("0", "\N{MINUS SIGN}2")}
    wait_until("the page shows the trends", lambda: lengths(page, "Lists") == expected)
    assert lengths(page, "Streams") == {"events": ("1", "±0")}
    store.rpush("late", "a")
    page.activate("Refresh")
    wait_until("the new list appears", lambda: "late" in lengths(page, "Lists"))
    assert lengths(page, "Lists")["queue:mail"] == ("1,540", "+40")
    assert_accessible(page)


def test_queues_and_groups_are_live_and_keys_are_dated(nodes, page):
    (store, *_) = create(nodes, "live", "--preset", "strong")
    send = lambda: post(nodes[0], "/v1/queues/a%2Fb/send?bucket=live", messages=[{"body": "a"}])
    send()
    store.xgroup_create("events", "readers", mkstream=True)
    store.set("counter", 1)
    page.open(nodes[1], "queues?bucket=live")
    waiting = lambda: [row[:2] for row in page.rows("Queues")]
    wait_until("the queue appears", lambda: waiting() == [["a/b", "1"]])
    send()
    wait_until("the queue grows", lambda: waiting() == [["a/b", "2"]])

    page.show("groups?bucket=live")
    page.wait_for("readers")
    store.xadd("events", {"n": 1})
    wait_until("the lag grows", lambda: [row[2] for row in page.rows("Consumer groups")] == ["1"])
    page.follow("readers")
    store.xreadgroup("readers", "worker", {"events": ">"})
    wait_until("the consumer appears", lambda: [row[:2] for row in page.rows("Consumers")] == [["worker", "1"]])

    show_key(page, "live", "counter")
    dates = page.texts(".dated")
    assert len(dates) == 2 and all(re.fullmatch(r"As of [\d-]+T[\d:]+Z\.", date) for date in dates)
    store.set("counter", 1000)
    page.activate("Refresh")
    page.wait_for("1000", ".value")
    assert [row[4] for row in page.rows("Keys") if row[0] == "counter"] == ["4 B"]
    for view in ("locks?bucket=live", "conflicts", "slow-log"):
        page.show(view)
        page.settle()
        assert page.text(".dated"), view


def test_largest_backlog_comes_first_wherever_the_scan_finds_it(nodes, page):
    (store, *_) = create(nodes, "backlogs", "--preset", "strong")
    send = lambda name: post(nodes[0], f"/v1/queues/{name}/send?bucket=backlogs", messages=[{"body": "a"}])
    with store.pipeline(transaction=False) as writes:
        for number in range(101):
            writes.rpush(f"list:{number}", "a")
        for number in range(30):
            writes.xgroup_create(f"stream:{number}", "group", mkstream=True)
        writes.execute()
    for number in range(30):
        send(f"queue:{number}")
    found = [key.decode() for key in store.scan_iter(count=1000)]
    long_list, stream, queue = (
        [key for key in found if key.startswith(kind)][-1] for kind in ("list", "stream", "queue")
    )
    store.rpush(long_list, *range(99))
    store.xadd(stream, {"n": 1})
    send(queue)
    page.open(nodes[1], "events")
    # A search pauses at a time limit, which a busy machine could reach.
    page.run("performance.now = () => 0; 0")
    page.show("queues?bucket=backlogs")
    page.settle()
    assert [page.rows(label)[0][:2] for label in ("Lists", "Streams", "Queues")] == [
        [long_list, "100"],
        [stream, "1"],
        [queue, "2"],
    ]
    page.show("groups?bucket=backlogs")
    page.settle()
    assert page.rows("Consumer groups")[0][:3] == [stream, "group", "1"]


def test_many_lists_cost_one_page_of_commands_until_the_view_is_left(nodes, page):
    (store, *_) = create(nodes, "crowded", "--preset", "strong")
    with store.pipeline(transaction=False) as writes:
        for number in range(1030):
            writes.rpush(f"list:{number}", "a")
        writes.execute()
    page.open(nodes[1], "queues?bucket=crowded")
    page.wait_for("Search the rest")
    page.events.clear()
    wait_until("the page has sampled again", lambda: "±0" in page.text("#lengths"))
    bodies = [
        event["params"]["request"].get("postData", "")
        for event in page.events
        if event["method"] == "Network.requestWillBeSent"
    ]
    assert max(body.count("LLEN") for body in bodies) == 25
    names = {row[0] for row in page.rows("Lists")}
    page.follow("Next page")
    names |= {row[0] for row in page.rows("Lists")}
    page.follow("Search the rest")
    assert len(names) == 50 and page.rows("Lists") and not names & {row[0] for row in page.rows("Lists")}
    page.follow("Events")
    polls = lambda: [url.endswith("/v1/cluster") for _, url in page.sent() if re.search("/v1/(cluster$|inspect/)", url)]
    wait_until("two intervals have passed without a command", lambda: polls()[-3:] == [True] * 3)


def test_clients_and_slow_commands_of_another_node_appear(nodes, page):
    worker = client(nodes[2], client_name="<b>worker</b>")
    worker.config_set("slowlog-log-slower-than", 0)
    worker.set(MARKUP, b"\xff")
    worker.execute_command("ACL", "SETUSER", "eve", ">hidden")
    page.open(nodes[0], "slow-log")
    assert "hidden" not in page.wait_for(rf"SET {MARKUP} \xff")
    units = {"µs": 1, "ms": 1e3, "s": 1e6}
    durations = [re.fullmatch(r"([\d.,]+) ?(\w*)", row[1]).groups() for row in page.rows("Slow log")]
    micros = [float(number.replace(",", "")) * units.get(unit, 0) for number, unit in durations]
    assert "The slowest first" in page.text("h2") and micros == sorted(micros, reverse=True)
    page.follow("Show the latest first")
    times = [row[0] for row in page.rows("Slow log")]
    assert times == sorted(times, reverse=True)
    assert_accessible(page)
    page.follow("Clients")
    assert [row[4] for row in page.rows("Clients") if row[1].startswith("<b>worker</b>")] == ["ACL SETUSER"]
    assert_accessible(page)


def test_user_with_a_prefix_sees_only_its_data(nodes, page):
    (store, *_) = create(nodes, "tenants", "--preset", "strong")
    for prefix in ("own", "secret"):
        store.hset(f"{prefix}:hash", "field", f"{prefix}-value")
        store.rpush(f"{prefix}:list", "a")
        store.xgroup_create(f"{prefix}:stream", "group", mkstream=True)
        post(nodes[0], f"/v1/locks/{prefix}:lock?bucket=tenants", ttl_ms="1h")
        post(nodes[0], f"/v1/queues/{prefix}:queue/send?bucket=tenants", messages=[{"body": "a"}])
    store.execute_command("ACL", "SETUSER", "tenant", "on", ">pw", "+@read", "~own:*")
    page.open(nodes[0], "keys?bucket=tenants")
    page.wait_for("secret:hash")
    page.activate("Log in")
    page.log_in("tenant", "pw")
    for view, name in (("keys", "hash"), ("queues", "queue"), ("locks", "lock"), ("groups", "stream")):
        page.show(f"{view}?bucket=tenants")
        page.settle()
        assert "secret" not in page.wait_for(f"own:{name}")
    page.show("queues?bucket=tenants")
    page.settle()
    assert [row[:2] for row in page.rows("Lists") + page.rows("Streams")] == [["own:list", "1"], ["own:stream", "0"]]
    store.execute_command("ACL", "SETUSER", "tenant", "-llen")
    page.wait_for("You may not see this", "#lengths")
    assert page.rows("Lists") == [["own:list", "\N{EN DASH}", "\N{EN DASH}"]]
    show_key(page, "tenants", "own:hash")
    assert page.rows("Content") == [["field", "own-value"]]
    store.set("own:long", "v" * 2**20)
    show_key(page, "tenants", "own:long")
    assert page.text(".value") == "v" * 16_384 and "The first 16 KiB of 1 MiB" in page.text(".stack")
    show_key(page, "tenants", "secret:hash")
    assert "secret-value" not in page.wait_for("You may not see this")
    for title in ("Clients", "Slow log", "Events", "CPU and memory"):
        page.follow(title)
        page.wait_for(f"{title}You may not see this")


def test_blobs_of_three_nodes_lack_no_copy(nodes, page):
    blobs.put(nodes[0], "film", b"short")
    create(nodes, "five", "--set", "replicas=5")
    page.open(nodes[0], "buckets")
    page.wait_for("five")
    copies = {row[0]: row[4] for row in page.rows("Buckets")}
    assert (copies["blobs"], copies["five"]) == ("3", "3 of 5")


def test_bucket_shows_its_size_its_limit_and_its_errors(nodes, page):
    create(nodes, "limited", "--preset", "strong", "--set", "max_bytes=1MiB")
    assert http(nodes[1], "PUT", "/v1/kv/limited/large", data=b"x" * 1_000_000)[0] < 300
    assert http(nodes[1], "PUT", "/v1/kv/limited/larger", data=b"x" * (2 << 20))[0] == 503
    page.open(nodes[0], "buckets")
    page.wait_for('Bucket "limited" is at 95 %', "#banner")

    def row():
        return next((row for row in page.rows("Size and use") if row[0] == "limited"), [""] * 8)

    wait_until("it has a rate", lambda: row()[3].endswith("/s"))
    assert row()[2].endswith("% of 1 MiB") and row()[5:] == ["1 oom", "0", "no backup"]
    assert http(nodes[0], "DELETE", "/v1/buckets/limited")[0] == 204


def test_new_page_has_the_load_and_the_events_from_before_it(page):
    with contextlib.closing(Cluster(3, LOCAL)) as cluster:
        own, _, killed = cluster.nodes
        name = cluster.status(2)["node"][:8]
        store = create(cluster.nodes, "early")[1]
        for number in range(300):
            store.set(number, "v")
        killed.kill()
        ask = lambda route: json.loads(http(own, "GET", f"/v1/cluster/{route}")[1])
        wait_until("the node is missed", lambda: "node_unreachable" in str(ask("events")))
        assert [node[:8] for node in ask("timeline")["silent_nodes"]] == [name]
        stored = lambda: [sum(node["samples"][-2]["load"]["writes"]) for node in ask("timeline")["nodes"]]
        wait_until("a stored sample has the writes", lambda: max(stored()) >= 300)
        page.open(own, "traffic")
        page.settle()
        assert re.search("Writes: at most [1-9]", page.run("document.querySelector('.chart svg').ariaLabel"))
        page.follow("CPU and memory")
        rows = [row for row in page.rows("Resources by node") if row[0] != name]
        assert len(rows) == 2 and all(row[1].endswith(" %") and row[2].endswith(" MiB") for row in rows)
        page.follow("Events")
        page.wait_for(f"Node {name} stopped answering")
        page.wait_for("Bucket early was created")
        killed.start()
        page.wait_for(f"Node {name} answers again")
        page.wait_for(f"Node {name} started")
        assert_accessible(page)
