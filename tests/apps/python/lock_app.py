"""The lock of redis-py: exclusion, extension and expiry."""

import time
from concurrent.futures import ThreadPoolExecutor

from redis import Redis
from redis.exceptions import LockNotOwnedError

import workload

client = Redis.from_url(workload.URL)


def increment(_):
    with client.lock("lock", timeout=60):
        count = int(client.get("count") or 0)
        time.sleep(0.002)
        client.set("count", count + 1)


def run():
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(40)))
    assert client.get("count") == b"40"
    first, second = client.lock("lock", timeout=60), client.lock("lock", timeout=60)
    assert first.acquire() and not second.acquire(blocking=False)
    assert first.extend(60) and client.pttl("lock") > 60_000
    assert first.reacquire() and client.pttl("lock") <= 60_000
    assert first.extend(0.2, replace_ttl=True) and second.acquire(blocking_timeout=30)
    try:
        first.release()
    except LockNotOwnedError:
        assert second.owned()
    else:
        raise AssertionError("a former holder has released the lock")


if __name__ == "__main__":
    run()
