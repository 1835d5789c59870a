"""Celery with Redis as its broker and its result backend: tasks, a chain, a chord and remote control."""

import time

from celery import Celery, chord

import workload

app = Celery("celery_app", broker=workload.URL, backend=workload.URL)
if workload.SENTINELS:
    app.conf.broker_url, app.conf.result_backend = (
        ";".join(f"sentinel://{host}:{workload.PORT}/{database}" for host in workload.SENTINELS) for database in (1, 2)
    )
    # By default, a job that a worker had reserved on a broken connection returns after an hour. The search for such jobs
    # runs every 100 s, and a search that was cut off blocks the next for 300 s.
    app.conf.broker_transport_options = {
        "master_name": "mymaster",
        "visibility_timeout": 10,
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 10,
    }
    app.conf.result_backend_transport_options = {"master_name": "mymaster"}
    app.conf.task_acks_late = True


@app.task(name="square", bind=True)
def square(task, number):
    if workload.fails_once(number) and task.request.retries == 0:
        raise task.retry(countdown=1)
    workload.report("done", number)
    return number * number, task.request.retries + 1, time.time()


@app.task(name="double")
def double(number):
    return 2 * number


@app.task(name="total")
def total(numbers):
    return sum(numbers)


def enqueue(number):
    return square.apply_async((number,), countdown=workload.DELAY_SECONDS if workload.is_delayed(number) else None)


def run():
    patience = workload.PATIENCE_SECONDS
    times = [workload.due(number) for number in workload.JOBS]
    results = [enqueue(number) for number in workload.JOBS]
    workload.check([result.get(patience) for result in results], times)
    assert (double.s(3) | double.s()).delay().get(patience) == 12
    assert chord(double.s(number) for number in range(10))(total.s()).get(patience) == 90
    failed = total.delay(None)
    assert isinstance(failed.get(patience, propagate=False), TypeError) and failed.state == "FAILURE"
    assert len(app.control.ping(timeout=patience, limit=1)) == 1


if __name__ == "__main__":
    # Kombu 5.7.0 can crash its worker while it closes a broken connection, with any server. A deployment restarts it.
    start = workload.supervised_worker if workload.SENTINELS else workload.worker
    with start("celery", "--app=celery_app", "worker", "--concurrency=2"):
        if workload.STOP_FILE:
            workload.stream(enqueue)
        else:
            run()
