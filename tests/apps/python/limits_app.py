"""The three strategies of limits, under concurrent requests."""

from concurrent.futures import ThreadPoolExecutor

from limits import parse, storage, strategies

import workload


def check(limiter):
    limit, short = parse("10/year"), parse("1/second")
    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(lambda _: limiter.hit(limit, "ada"), range(30))) == 10
    assert limiter.get_window_stats(limit, "ada").remaining == 0
    assert limiter.hit(limit, "bob") and limiter.get_window_stats(limit, "bob").remaining == 9
    limiter.clear(limit, "ada")
    assert limiter.hit(limit, "ada", cost=10) and not limiter.test(limit, "ada")
    assert limiter.hit(short, "ada")
    workload.wait_until("the window has passed", lambda: limiter.hit(short, "ada"))
    assert limiter.storage.reset() >= 2
    assert limiter.get_window_stats(limit, "ada").remaining == 10


if __name__ == "__main__":
    for strategy in strategies.STRATEGIES.values():
        check(strategy(storage.storage_from_string(workload.URL)))
