"""Huey with its consumer: tasks, the schedule, revocation and locks."""

import time

from huey import RedisHuey
from huey.exceptions import TaskLockedException

import workload

huey = RedisHuey(url=workload.URL)


@huey.task(retries=1, retry_delay=1, context=True)
def square(number, task):
    attempt = 2 - task.retries
    if workload.fails_once(number) and attempt == 1:
        raise RuntimeError("the first attempt fails")
    return number * number, attempt, time.time()


def enqueue(number):
    return square.schedule((number,), delay=workload.DELAY_SECONDS) if workload.is_delayed(number) else square(number)


def check_lock():
    with huey.lock_task("report"):
        try:
            with huey.lock_task("report"):
                raise AssertionError("the lock has two holders")
        except TaskLockedException:
            pass
    assert not huey.lock_task("report").is_locked()


def run():
    revoked = square(100)
    revoked.revoke()
    with workload.worker("huey.bin.huey_consumer", "huey_app.huey", "--workers=2"):
        times = [workload.due(number) for number in workload.JOBS]
        results = [enqueue(number) for number in workload.JOBS]
        # A failed attempt stores its error as the result, until the next attempt replaces it.
        workload.wait_until(
            "all tasks have succeeded",
            lambda: all(isinstance(huey.get(result.id, peek=True), tuple) for result in results),
        )
        workload.check([result.get() for result in results], times)
    assert revoked.get() is None
    assert (huey.pending_count(), huey.scheduled_count()) == (0, 0)
    check_lock()


if __name__ == "__main__":
    # The name of a task includes its module, which must be the same as in the consumer.
    import huey_app

    huey_app.run()
