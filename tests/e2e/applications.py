"""Job queues, caches, locks and other libraries on a strong default bucket. `cargo xtask apps` runs these tests.

Each program in `tests/apps` connects to the port in `APP_PORT`, runs a workload, and fails if a result is wrong.

If `APP_STOP_FILE` is set, the program of a queue instead enqueues jobs until that file exists. It prints the lines
`acknowledged N` and `done N` for each job, and `stopped 0` after the last acknowledgement. Its workers keep running.
Sidekiq and BullMQ count from `APP_FIRST_JOB`, which they also print after `stopped`. With `APP_NO_WORKERS`, they only
enqueue.

If `APP_SENTINELS` lists hosts, the program asks their Sentinels on `APP_PORT` for the master.
"""

import contextlib
import os
import re
import signal
import subprocess
import time

import pytest
import redis

import strong
from conftest import PATIENCE, ROOT, Cluster, slipring, wait_until
from operated import metric
from strong_clients import strong_cluster, wait_until_led
from test_backlogs import repeating

SOURCES, BUILT = ROOT / "tests" / "apps", ROOT / "target" / "apps"
# If this variable is set, the workloads run on redis-server. That separates a wrong workload from a wrong node.
ON_REDIS = "SLIPRING_APPS_ON_REDIS" in os.environ
KILLS = 2
# The least number of jobs before a kill, while the node is down, and after its restart.
JOBS_PER_PHASE = 30
# The limit of a database that evicts, and the values of the cache that fills it.
MAXMEMORY, CACHED = 16 << 20, bytes(8000)


def python(name, *arguments):
    return [BUILT / "python" / "bin" / "python", SOURCES / "python" / f"{name}_app.py", *arguments]


def javascript(name, *arguments):
    return ["node", SOURCES / "node" / f"{name}_app.js", *arguments]


PROGRAMS = {
    "celery": python("celery"),
    "rq": python("rq"),
    "dramatiq": python("dramatiq"),
    "huey": python("huey"),
    "arq": [BUILT / "arq" / "bin" / "python", SOURCES / "python" / "arq_app.py"],
    "bullmq": javascript("bullmq"),
    "sidekiq": ["ruby", SOURCES / "ruby" / "sidekiq_app.rb"],
    "asynq": [BUILT / "go-apps", "asynq"],
    "channels": python("channels", "core"),
    "channels-pubsub": python("channels", "pubsub"),
    "django-cache": python("django", "builtin"),
    "django-redis": python("django", "django-redis"),
    "redis-py-lock": python("lock"),
    "redsync": [BUILT / "go-apps", "redsync"],
    "limits": python("limits"),
    "rate-limiter-flexible": javascript("limiter"),
    "socket.io-pubsub": javascript("socketio", "pubsub"),
    "socket.io-streams": javascript("socketio", "streams"),
    "connect-redis": javascript("sessions"),
}
# These also run on eight shards. Their keys have no common hash tag, so their transactions and scripts span shards.
SHARDED = ("celery", "rq", "bullmq", "sidekiq")


class Program:
    """A running program, in a process group with its workers."""

    def __init__(self, name, port, folder, **variables):
        self.log = folder / "log"
        variables = {**os.environ, "APP_PORT": str(port), "NODE_PATH": BUILT / "node" / "node_modules", **variables}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                PROGRAMS[name],
                cwd=folder,
                env=variables,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.communicate()
        # Pytest shows this output if the test fails.
        print(re.sub(r"(?m)^((acknowledged|done) \d+)?\n", "", self.log.read_text(errors="replace"))[-20_000:])

    def jobs(self, event):
        assert self.process.poll() is None, "the program ended by itself"
        return self.logged(event)

    def logged(self, event):
        """The jobs with this event in the log, also after the end of the program."""
        return {int(number) for number in re.findall(rf"(?m)^{event} (\d+)\n", self.log.read_text(errors="replace"))}

    def wait_for_progress(self):
        """Waits until the workers have done some jobs that are acknowledged after this call."""
        last = max(self.jobs("acknowledged"), default=0)
        wait_until("new jobs are done", lambda: sum(job > last for job in self.jobs("done")) >= JOBS_PER_PHASE)


@pytest.fixture
def nodes(shards):
    with strong_cluster(3) as cluster:
        if shards > 1:
            slipring("bucket", "convert", "default", "--set", f"shards={shards}", "--wait", node=cluster.nodes[0])
            wait_until_led(cluster)
            assert len(strong.bucket(cluster.nodes[0], "default")["shards"]) == shards
        yield cluster


def follower(cluster):
    leader = strong.leader(cluster, "default")
    return next(node for node in cluster.nodes if node is not leader)


@pytest.fixture
def port(request, shards):
    """The port of an empty server. Pytest accepts the parameter `shards` only if a fixture in use names it."""
    if not ON_REDIS:
        return follower(request.getfixturevalue("nodes")).redis_port
    port = request.getfixturevalue("real_redis")
    redis.Redis("127.0.0.1", port).flushall()
    return port


@pytest.mark.parametrize(("name", "shards"), [(name, 1) for name in PROGRAMS] + [(name, 8) for name in SHARDED])
def test_library_runs_its_workload(name, port, tmp_path):
    with Program(name, port, tmp_path) as program:
        assert program.process.wait(PATIENCE) == 0


@contextlib.contextmanager
def evicting_cluster(policy, folder):
    """A cluster that is founded from the configuration of an evicting Redis."""
    (folder / "redis.conf").write_text(f"maxmemory {MAXMEMORY}\nmaxmemory-policy {policy}\n")
    with contextlib.closing(Cluster(3, ("--config", str(folder / "redis.conf")))) as cluster:
        wait_until_led(cluster)
        yield cluster


@pytest.mark.parametrize("name", PROGRAMS)
def test_library_runs_under_allkeys_lru(name, tmp_path):
    with (
        evicting_cluster("allkeys-lru", tmp_path) as cluster,
        Program(name, follower(cluster).redis_port, tmp_path) as program,
    ):
        assert program.process.wait(PATIENCE) == 0


@pytest.mark.parametrize("name", PROGRAMS)
def test_library_runs_while_volatile_lru_evicts(name, tmp_path):
    with evicting_cluster("volatile-lru", tmp_path) as cluster:
        cache = strong.client(strong.leader(cluster, "default"), 0)
        evicted = lambda: sum(metric(node, "evicted_keys_total") for node in cluster.nodes)

        def write(number):
            cache.set(f"cached:{number}", CACHED, ex=3600)
            time.sleep(0.01)

        for first in range(0, MAXMEMORY // len(CACHED) + 100, 100):
            pipeline = cache.pipeline(transaction=False)
            for number in range(first, first + 100):
                pipeline.set(f"earlier:{number}", CACHED, ex=3600)
            pipeline.execute()
        wait_until("the database is full", evicted)
        before = evicted()
        with repeating(write), Program(name, follower(cluster).redis_port, tmp_path) as program:
            assert program.process.wait(PATIENCE) == 0
        assert evicted() > before


def drain(program, stop_file):
    """Ends a queue once it has done all acknowledged jobs. Returns their number."""
    stop_file.touch()
    wait_until("the program enqueues no more jobs", lambda: program.jobs("stopped"))
    acknowledged = program.jobs("acknowledged")
    try:
        wait_until("every acknowledged job is done", lambda: acknowledged <= program.jobs("done"))
    except AssertionError as error:
        raise AssertionError(f"missing jobs: {sorted(acknowledged - program.jobs('done'))}") from error
    program.process.stdin.close()
    program.process.stdin = None
    assert program.process.wait(PATIENCE) == 0
    return len(acknowledged)


def kill_leader_under_load(name, cluster, folder):
    """Kills and restarts the leader while a queue works through a follower. Returns the number of jobs."""
    entry, stop_file = follower(cluster), folder / "stop"
    with Program(name, entry.redis_port, folder, APP_STOP_FILE=stop_file) as program:
        program.wait_for_progress()
        leader = strong.leader(cluster, "default")
        assert leader is not entry, "the leader changed without a fault"
        leader.kill()
        program.wait_for_progress()
        leader.start()
        wait_until_led(cluster)
        program.wait_for_progress()
        return drain(program, stop_file)


@pytest.mark.skipif(ON_REDIS, reason="a single redis-server has no leader")
@pytest.mark.parametrize("shards", [1, 8])
@pytest.mark.parametrize("name", ["celery", "bullmq", "sidekiq"])
def test_queue_loses_no_job_when_the_leader_is_killed(name, shards, nodes, tmp_path_factory, record_property):
    jobs = 0
    # The node of the clients may win the election. So each kill has new clients, on a current follower.
    for _ in range(KILLS):
        jobs += kill_leader_under_load(name, nodes, tmp_path_factory.mktemp(name))
        # The numbers of jobs begin at 0 again, so a job that remains could hide the loss of a later job.
        strong.client(follower(nodes), 0).flushdb()
    figure = f"{name}, shards={shards}: all {jobs} acknowledged jobs were done, with {KILLS} kills of the leader"
    record_property("figure", figure)


@pytest.mark.skipif(ON_REDIS, reason="a single redis-server has no shards")
@pytest.mark.parametrize("name", SHARDED)
def test_queue_does_each_job_once_while_its_database_grows(name, tmp_path, record_property):
    stop_file = tmp_path / "stop"
    with (
        strong_cluster(3) as cluster,
        Program(name, follower(cluster).redis_port, tmp_path, APP_STOP_FILE=stop_file) as program,
    ):
        strong.client(cluster.nodes[0], 0).mset({f"ballast:{number}": bytes(200) for number in range(1000)})
        program.wait_for_progress()
        for _ in range(3):
            cluster.join()
        cluster.wait_until_whole()
        strong.split(cluster, "default", 8)
        cluster.wait_until_whole()
        shards = strong.bucket(cluster.nodes[0], "default")["shards"]
        assert len({replica["node"] for shard in shards for replica in shard["replicas"]}) == 6
        program.wait_for_progress()
        jobs = drain(program, stop_file)
        log = program.log.read_text(errors="replace")
        done = re.findall(r"(?m)^done (\d+)$", log)
        assert len(done) == len(set(done)) == jobs and "no acknowledgement" not in log
    record_property("figure", f"{name}: {jobs} jobs were done once each, from one shard on three nodes to eight on six")
