"""The parts that all programs in Python share. `tests/e2e/applications.py` describes their variables."""

import contextlib
import itertools
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

PORT = int(os.environ["APP_PORT"])
URL = f"redis://127.0.0.1:{PORT}/0"
SENTINELS = os.environ.get("APP_SENTINELS", "").split()
STOP_FILE = os.environ.get("APP_STOP_FILE")
JOBS = range(50)
DELAY_SECONDS = 2
PATIENCE_SECONDS = 90


def is_delayed(number):
    return number % 10 == 1


def fails_once(number):
    return number % 10 == 2


def due(number):
    """The earliest time at which a job may run if it is enqueued now."""
    return time.time() + (DELAY_SECONDS if is_delayed(number) else 0)


def check(results, times, tolerance=0.0):
    """Checks the square, the attempt and the time that each job has returned."""
    assert [square for square, _, _ in results] == [number * number for number in JOBS], results
    assert [attempt for _, attempt, _ in results] == [2 if fails_once(number) else 1 for number in JOBS], results
    early = [number for number in JOBS if results[number][2] < times[number] - tolerance]
    assert not early, f"jobs ran before their time: {early}"


def wait_until(condition, is_so):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not is_so():
        assert time.monotonic() < deadline, f"waited in vain until {condition}"
        time.sleep(0.1)


def report(event, number):
    # One write keeps the lines of several processes apart.
    os.write(1, f"\n{event} {number}\n".encode())


def stream(enqueue):
    """Enqueues jobs until the stop file exists. Then waits for the end of the test."""
    for number in itertools.takewhile(lambda _: not os.path.exists(STOP_FILE), itertools.count()):
        try:
            enqueue(number)
        except Exception as error:  # noqa: BLE001 - After any error, the job may or may not exist.
            print(f"job {number} has no acknowledgement: {error!r}", flush=True)
        else:
            report("acknowledged", number)
        time.sleep(0.02)
    report("stopped", 0)
    sys.stdin.read()


@contextlib.contextmanager
def worker(module, *arguments):
    """Runs the worker program of a library, and stops it in the usual way."""
    process = subprocess.Popen([sys.executable, "-m", module, *arguments], cwd=os.path.dirname(__file__))
    try:
        yield
        assert process.poll() is None, "the worker ended by itself"
    finally:
        process.terminate()
        process.wait(PATIENCE_SECONDS)


@contextlib.contextmanager
def supervised_worker(module, *arguments):
    """As `worker`, but starts the program again whenever it ends."""
    stop = threading.Event()

    def supervise():
        while not stop.is_set():
            process = subprocess.Popen([sys.executable, "-m", module, *arguments], cwd=os.path.dirname(__file__))
            while process.poll() is None and not stop.wait(0.1):
                pass
            process.terminate()
            process.wait(PATIENCE_SECONDS)

    with ThreadPoolExecutor(1) as pool:
        supervisor = pool.submit(supervise)
        try:
            yield
        finally:
            stop.set()
    supervisor.result()
