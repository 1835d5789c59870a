"""RQ with a worker on one queue and a worker on two: jobs, the scheduler, dependencies and registries."""

import datetime
import time

from redis import Redis
from rq import Queue, Retry, Worker, get_current_job

import workload


def square(number):
    job = get_current_job()
    job.meta["attempt"] = job.meta.get("attempt", 0) + 1
    job.save_meta()
    if workload.fails_once(number) and job.meta["attempt"] == 1:
        raise RuntimeError("the first attempt fails")
    workload.report("done", number)
    return number * number, job.meta["attempt"], time.time()


def enqueue(queue, number):
    if workload.is_delayed(number):
        return queue.enqueue_in(datetime.timedelta(seconds=workload.DELAY_SECONDS), "rq_app.square", number)
    return queue.enqueue("rq_app.square", number, retry=Retry(max=1, interval=1))


def run():
    connection = Redis.from_url(workload.URL)
    queue, urgent = Queue(connection=connection), Queue("urgent", connection=connection)
    workload.wait_until("both workers run", lambda: Worker.count(connection=connection) == 2)
    times = [workload.due(number) for number in workload.JOBS]
    jobs = [enqueue(queue, number) for number in workload.JOBS]
    dependent = urgent.enqueue("rq_app.square", 100, depends_on=jobs[1])
    failed = urgent.enqueue("rq_app.square", None)
    workload.wait_until("all jobs are finished", lambda: queue.finished_job_registry.count == len(jobs))
    # The scheduler counts whole seconds.
    workload.check([job.return_value(refresh=True) for job in jobs], times, tolerance=1)
    workload.wait_until("the urgent jobs have ended", lambda: dependent.is_finished and failed.is_failed)
    assert dependent.return_value()[0] == 10_000 and dependent.return_value()[2] > jobs[1].return_value()[2]
    assert urgent.failed_job_registry.get_job_ids() == [failed.id]
    assert "TypeError" in failed.latest_result().exc_string
    assert (queue.count, queue.scheduled_job_registry.count, queue.failed_job_registry.count) == (0, 0, 0)
    idle = Queue("idle", connection=connection)
    idle.enqueue("rq_app.square", 1)
    assert (idle.empty(), idle.count) == (1, 0)


if __name__ == "__main__":
    line = ("rq.cli", "worker", "--url", workload.URL)
    with workload.worker(*line, "--with-scheduler", "default"), workload.worker(*line, "urgent", "default"):
        if workload.STOP_FILE:
            queue = Queue(connection=Redis.from_url(workload.URL))
            workload.stream(lambda number: enqueue(queue, number))
        else:
            run()
