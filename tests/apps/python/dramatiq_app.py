"""Dramatiq with its broker, its result backend and its mutex."""

import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import CurrentMessage
from dramatiq.rate_limits import ConcurrentRateLimiter
from dramatiq.rate_limits.backends import RedisBackend as LimiterBackend
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

import workload

PATIENCE_MS = workload.PATIENCE_SECONDS * 1000

broker = RedisBroker(url=workload.URL)
# By default, redis-py 8 ends the wait for a result after 5 s, with any server.
backend = RedisBackend(url=f"{workload.URL}?socket_timeout={2 * workload.PATIENCE_SECONDS}")
broker.add_middleware(Results(backend=backend))
broker.add_middleware(CurrentMessage())
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True, min_backoff=500, max_backoff=1000)
def square(number):
    attempt = CurrentMessage.get_current_message().options.get("retries", 0) + 1
    if workload.fails_once(number) and attempt == 1:
        raise RuntimeError("the first attempt fails")
    return number * number, attempt, time.time()


def enqueue(number):
    delay = workload.DELAY_SECONDS * 1000 if workload.is_delayed(number) else None
    return square.send_with_options(args=(number,), delay=delay)


def run():
    times = [workload.due(number) for number in workload.JOBS]
    messages = [enqueue(number) for number in workload.JOBS]
    results = [message.get_result(block=True, timeout=PATIENCE_MS) for message in messages]
    workload.check(results, times, tolerance=0.001)
    broker.join(square.queue_name, timeout=PATIENCE_MS)
    mutex = ConcurrentRateLimiter(LimiterBackend(url=workload.URL), "mutex", limit=1)
    with mutex.acquire(), mutex.acquire(raise_on_failure=False) as is_acquired:
        assert not is_acquired
    with mutex.acquire() as is_acquired:
        assert is_acquired


if __name__ == "__main__":
    with workload.worker("dramatiq", "dramatiq_app", "--processes=2"):
        run()
