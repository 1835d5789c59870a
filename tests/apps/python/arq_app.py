"""arq with one worker: jobs, deferred jobs, retries and results."""

import asyncio
import subprocess
import sys
import threading
import time
from pathlib import Path

from arq import Retry, create_pool
from arq.connections import RedisSettings

import workload

if workload.SENTINELS:
    SETTINGS = RedisSettings(host=[(host, workload.PORT) for host in workload.SENTINELS], sentinel=True)
else:
    SETTINGS = RedisSettings(host="127.0.0.1", port=workload.PORT)


async def square(context, number):
    if workload.fails_once(number) and context["job_try"] == 1:
        raise Retry(defer=1)
    workload.report("done", number)
    return number * number, context["job_try"], time.time()


class WorkerSettings:
    functions = (square,)
    redis_settings = SETTINGS
    # The jobs of a worker that has died run again 10 s after this limit.
    job_timeout = 2


def supervise():
    """A worker ends at its first connection error, and expects a process manager to restart it."""
    while True:
        subprocess.run([sys.executable, "-m", "arq", "arq_app.WorkerSettings"], cwd=Path(__file__).parent, check=False)


def main(run):
    pool = run(create_pool(SETTINGS))

    def enqueue(number):
        delay = workload.DELAY_SECONDS if workload.is_delayed(number) else None
        job = run(pool.enqueue_job("square", number, _defer_by=delay))
        # redis-py reports a closed connection during WATCH as a conflict, and arq then returns None.
        assert job is not None, "arq has not enqueued the job"
        return job

    if workload.STOP_FILE:
        threading.Thread(target=supervise, daemon=True).start()
        workload.stream(enqueue)
        return
    with workload.worker("arq", "arq_app.WorkerSettings"):
        times = [workload.due(number) for number in workload.JOBS]
        jobs = [enqueue(number) for number in workload.JOBS]
        # The queue counts whole milliseconds.
        workload.check([run(job.result(workload.PATIENCE_SECONDS)) for job in jobs], times, tolerance=0.001)


if __name__ == "__main__":
    with asyncio.Runner() as runner:
        main(runner.run)
