"""Several clusters of real processes: forming, competing for names, and losing clusters."""

import concurrent.futures
import json
import statistics
import time

import pytest

from conftest import slipring, wait_until
from regions import ask, read, regions, take, wait_until_linked


def refusal(region, *arguments):
    done = slipring("federation", *arguments, node=region.node, check=False)
    assert done.returncode == 1, done.stdout
    return done.stderr


def compete(members, count, kill_at):
    """All clusters ask for each name at once. The last cluster dies in the middle, and returns. Returns the winners."""
    victim, names = members[-1], [f"user-{number}" for number in range(count)]

    def once(member, number):
        node, name = member.nodes[number % len(member.nodes)], names[number]
        if member is victim and number == kill_at:
            victim.kill()
        try:
            status, _ = ask(
                node, "PUT", f"/store/{name}", member.name, {"Idempotency-Key": f"{member.name} for {name}"}
            )
        except OSError:
            return None
        return {200: True, 409: False}.get(status)

    asked = [(member, number) for number in range(count) for member in members]
    with concurrent.futures.ThreadPoolExecutor(48) as pool:
        outcomes = list(pool.map(lambda pair: once(*pair), asked))
        assert None in outcomes, "the kill has hit no request"
        victim.start()
        again = lambda pair, won: take(pair[0].node, names[pair[1]], pair[0].name) if won is None else won
        outcomes = list(pool.map(again, asked, outcomes))
    winners = [(names[number], member.name) for (member, number), won in zip(asked, outcomes, strict=True) if won]
    assert [name for name, _ in winners] == names
    return dict(winners)


def check_competition(sizes, count):
    with regions(*sizes, round_trip=0.05) as members:
        winners = compete(members, count, count // 2)
        for member in members:
            wait_until(
                f"{member.name} knows all names", lambda member=member: member.federation().get("names") == count
            )
            assert {name: read(member.nodes[-1], name, "local/stored") for name in winners} == winners


@pytest.mark.feature_24
@pytest.mark.feature_25
@pytest.mark.feature_35
@pytest.mark.feature_36
def test_each_name_has_one_winner_while_a_cluster_dies():
    check_competition((1, 1, 1), 150)


def test_thousand_names_over_clusters_of_three_nodes():
    check_competition((3, 3, 3), 1000)


@pytest.mark.feature_31
@pytest.mark.feature_68
def test_clusters_show_regions_and_round_trips(record_property):
    with regions(1, 1, 1, round_trip=0.05) as members:
        node = members[0].node

        def clusters():
            found = json.loads(ask(node, "GET", "/clusters?details=true")[1])
            return all(cluster["round_trip_ms"] is not None for cluster in found.values()) and found

        details = wait_until("all round trips are measured", clusters)
        far = {cluster["region"]: cluster["round_trip_ms"] >= 50 for cluster in details.values()}
        assert far == {"r0": False, "r1": True, "r2": True}
        assert sorted(cluster["nodes"][0]["http"] for cluster in details.values()) == [m.node.http for m in members]
        ids = {cluster["id"]: [cluster["nodes"][0]["id"]] for cluster in details.values()}
        assert json.loads(ask(node, "GET", "/clusters")[1]) == ids
        peers = json.loads(ask(node, "GET", "/peers")[1])
        assert {peer["cluster_id"]: [peer["id"]] for peer in peers} == ids and len(peers[0]["peers"]) == 3
        times = []
        for number in range(40):
            began = time.monotonic()
            assert take(node, f"name-{number}", "v")
            times.append(time.monotonic() - began)
        record_property("figure", f"an uncontested name, with 50 ms between clusters: {statistics.median(times):.3f} s")


@pytest.mark.feature_26
def test_links_survive_dead_nodes_and_missed_rotations():
    with regions(3, 1) as (large, small):
        for number, node in enumerate(large.nodes):
            node.kill()
            assert take(small.node, f"without-{number}", "v")
            node.start()
            large.wait_until_whole()
        small.kill()
        for _ in range(2):
            slipring("ca", "rotate", node=large.node)
            # An invitation makes the federation follow the authority at once.
            large.invite()
        small.start()
        assert take(small.node, "after", "v") and take(large.nodes[1], "back", "v")


def test_invitations_work_once_and_newcomers_keep_free_names():
    with regions(1, 1, 1, linked=False) as (a, b, c):
        assert take(a.node, "both", "of a") and take(b.node, "both", "of b") and take(b.node, "own", "of b")
        token, brief = a.invite(), a.invite("--expires", "1s")
        expires = time.monotonic() + 1.1
        assert "made the invitation itself" in refusal(a, "join", token)
        assert "not complete" in refusal(b, "join", token[:-5])
        assert "admits a node" in refusal(b, "join", slipring("token", "create", node=a.node).stdout.strip())
        joined = slipring("federation", "join", token, node=b.node).stdout
        assert "two clusters need each other" in joined and "1 names of this cluster have another owner" in joined
        assert slipring("names", "list", "--lost", node=b.node).stdout == "both\n"
        assert [read(member.node, name) for member in (a, b) for name in ("both", "own")] == ["of a", "of b"] * 2
        assert "in a federation already" in refusal(b, "join", a.invite())
        assert "was used already" in refusal(c, "join", token)
        wait_until("the invitation expires", lambda: time.monotonic() > expires)
        assert "has expired" in refusal(c, "join", brief)
        assert c.federation()["state"] == "alone"


def test_two_clusters_need_each_other_until_one_is_forced_out():
    with regions(1, 1) as (a, b):
        assert take(a.node, "early", "v")
        b.kill()
        wait_until("r1 is away", lambda: any(cluster["problem"] for cluster in a.federation()["clusters"]))
        status, body = ask(a.node, "PUT", "/store/late", "v")
        assert status == 503 and b"r1 away" in body
        assert ask(a.node, "PUT", "/store/early", "w")[0] == 409 and read(a.node, "early") == "v"
        assert "needs a majority" in refusal(a, "remove", "r1")
        assert "is no cluster" in refusal(a, "remove", "r9")
        slipring("federation", "remove", "r1", "--force", node=a.node)
        assert take(a.node, "late", "w") and read(a.node, "early") == "v"


def test_removed_cluster_refuses_and_leaver_keeps_names():
    with regions(1, 1, 1) as (a, b, c):
        assert take(c.node, "early", "of c")
        c.kill()
        slipring("federation", "remove", "r2", node=a.node)
        wait_until_linked([a, b])
        c.start()
        wait_until("r2 learns of its removal", lambda: c.federation()["state"] == "removed")
        status, body = ask(c.node, "PUT", "/store/late", "of c")
        assert status == 503 and b"was removed" in body
        assert "stands alone" in slipring("federation", "leave", node=b.node).stdout
        wait_until_linked([a])
        assert [read(member.node, "early") for member in (a, b)] == ["of c"] * 2 and take(a.node, "late", "of a")


def test_cluster_from_a_backup_stops_voting_and_joins_again():
    with regions(1, 1, 1) as members:
        a, _, c = members
        with c.rolled_back():
            wait_until_linked(members)
            assert all(take(c.node, f"name-{number}", "of c") for number in range(5))
        wait_until("r2 notices its loss", lambda: c.federation()["state"] == "lost_votes")
        status, body = ask(c.node, "PUT", "/store/name-0", "again")
        assert status == 503 and b"lost votes" in body
        slipring("federation", "join", a.invite(), node=c.node)
        wait_until_linked(members)
        assert [cluster["member"] for cluster in a.federation()["clusters"]] == [1, 2, 4]
        assert not take(c.node, "name-0", "again") and read(c.node, "name-4") == "of c"


def test_former_authority_is_refused():
    with regions(1, 1) as members:
        a, b = members
        with b.rolled_back():
            slipring("ca", "rotate", node=b.node)
            b.invite()
            # After a restart, each link begins with a greeting.
            b.kill()
            b.start()
            assert take(b.node, "rotated", "v")
        problems = lambda: [cluster["problem"] or "" for cluster in b.federation()["clusters"]]
        wait_until("r0 refuses r1", lambda: any("has not signed for it" in problem for problem in problems()))
        assert ask(b.node, "PUT", "/store/rotated", "w")[0] == 503 and read(a.node, "rotated") == "v"
        assert (
            'slipring_federation_incidents_total{reason="refused"} 0' not in ask(a.node, "GET", "/metrics")[1].decode()
        )


def test_silent_links_leave_a_vote_that_is_decided_later():
    with regions(1, 1, 1) as members, concurrent.futures.ThreadPoolExecutor() as pool:
        a, *others = members
        # The questions of r0 arrive, and no answer returns.
        a.links.set_cuts((other.node.index, a.node.index) for other in others)
        first = pool.submit(ask, a.node, "PUT", "/store/open", "first", {"Idempotency-Key": "first for open"})
        wait_until("r0 has voted", lambda: read(a.node, "open", "local/proposed") == "first")
        status, body = ask(a.node, "PUT", "/store/open", "second")
        # On a slow machine, the first request may seem to be abandoned.
        assert status in (503, 504) or (json.loads(body)["outcome"], json.loads(body)["owner"]["region"]) == (
            "reserved",
            "r0",
        )
        assert first.result()[0] == 504
        a.links.set_cuts(())
        assert take(a.node, "open", "first")
        assert [read(member.node, "open") for member in members] == ["first"] * 3


def test_slow_links_give_each_name_one_owner():
    with regions(1, 1, 1) as members, concurrent.futures.ThreadPoolExecutor(30) as pool:
        members[0].links.delay = 0.4
        asked = [(member, f"slow-{number}") for number in range(10) for member in members]
        won = pool.map(lambda pair: take(pair[0].node, pair[1], pair[0].name), asked)
        winners = [(name, member.name) for (member, name), has_won in zip(asked, won, strict=True) if has_won]
        assert winners == [(f"slow-{number}", read(members[0].node, f"slow-{number}")) for number in range(10)]


def test_demo_shows_one_owner_for_each_name():
    assert "exactly one owner" in slipring("demo", "--federation", "--names", "60", "--exit").stdout
