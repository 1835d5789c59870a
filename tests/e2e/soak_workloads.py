"""The workloads of the soak. Each is paced, and keeps a steady amount of data; only the audit log grows."""

import contextlib
import json
import time
import zlib

import audit_logs
import soak_checkers as checkers
from conftest import wait_until
from soak_checkers import DRIFT_S, REJECTED
from soak_client import BROKEN, Failed, Workload

KIB = 1024
LEASE_S = 3
# This TTL outlasts the run.
LASTING_TTL_S = 30 * 86_400


class Values(Workload):
    """Overwrites, deletes and reads strings. A value contains its number and a checksum."""

    keys = 40
    sizes = (20, 200)

    def new_checker(self):
        return checkers.Registers(may_be_stale=self.is_eventual)

    def step(self, number):
        index = self.random.randrange(self.keys)
        key = f"{self.name}:{index}"
        # A key has its writer in one region, so its writes have an order.
        region = self.regions[index % len(self.regions)]
        # The read comes first, because the write would hide a loss.
        self.do("read", lambda session: self.read(session, key), key, region=region)
        if self.random.random() < 0.2:
            self.do("write", lambda session: self.delete(session, key), key, None, region)
        else:
            padding = self.random.randbytes(self.random.choice(self.sizes))
            value = b"%d %d %b" % (number, zlib.crc32(padding, number), padding)
            self.do("write", lambda session: self.put(session, key, value), key, number, region)

    def read(self, session, key):
        if (value := self.get(session, key)) is None:
            return None
        number, checksum, padding = value.split(b" ", 2)
        return int(number) if zlib.crc32(padding, int(number)) == int(checksum) else "damaged bytes"

    def state(self, session):
        keys = [f"{self.name}:{index}" for index in range(self.keys)]
        return {key: self.read(session, key) for key in keys}

    def get(self, session, key):
        return session.redis("GET", key)

    def put(self, session, key, value):
        session.redis("SET", key, value)

    def delete(self, session, key):
        session.redis("DEL", key)


class LargeValues(Values):
    pause_s = 4
    keys = 4
    sizes = (100 * KIB, 200 * KIB, 500 * KIB, 4096 * KIB)


class SloppyValues(Values):
    is_eventual = True


class SplitValues(Values):
    """Fills each shard beyond the smallest `shard_bytes`."""

    sizes = (2 * KIB, 4 * KIB)


class EvictedValues(Values):
    """Writes about three times the limit of its bucket. Every eighth key has no TTL, so volatile-lru must keep it."""

    pause_s = 0.2
    kinds = ("write", "read", "size")
    keys = 200
    # Smaller values would still be filling the Raft log when the comparison of disk sizes begins.
    sizes = (48 * KIB,)
    MAX_BYTES = 3072 * KIB

    def new_checker(self):
        volatile = {f"{self.name}:{index}" for index in range(self.keys) if index % 8}
        return checkers.EvictedRegisters(volatile, self.MAX_BYTES)

    def step(self, number):
        super().step(number)
        # The size that a node reports could be as wrong as its eviction.
        self.do("size", lambda session: session.redis("DBSIZE") * self.sizes[0])

    def put(self, session, key, value):
        expiry = ("EX", LASTING_TTL_S) if key in self.checker.volatile else ()
        session.redis("SET", key, value, *expiry)


class RewoundValues(Values):
    """The client pauses at a moment, and for the rewind to it, so that the right state is known."""

    new_checker = checkers.RewoundRegisters
    WRITES_TO_REWIND = 15

    def choose_moment(self):
        """Returns a time in Unix milliseconds with a known state, after further writes have changed that state."""
        with self.turn:
            while True:
                before = self.read_all("moment", self.regions[0])
                time.sleep(DRIFT_S)
                moment_ms = int(1000 * time.time())
                time.sleep(DRIFT_S)
                # An unknown write may have taken effect meanwhile.
                if self.read_all("moment", self.regions[0]) == before:
                    break
            goal = self.done["write"] + self.WRITES_TO_REWIND
        wait_until("the client has written after the moment", lambda: self.done["write"] >= goal)
        return moment_ms

    @contextlib.contextmanager
    def rewinding(self):
        with self.turn:
            yield
            self.read_all("rewind", self.regions[0])


class GlobalFields(Values):
    """Both regions change the fields of one hash, whose size varies around the limit of packed collections."""

    is_eventual = True
    sizes = (1, 8)
    keys = 33

    def get(self, session, key):
        return session.redis("HGET", self.name, key)

    def put(self, session, key, value):
        session.redis("HSET", self.name, key, value)

    def delete(self, session, key):
        session.redis("HDEL", self.name, key)


class Blobs(Values):
    pause_s = 2
    keys = 12
    sizes = (KIB, 60 * KIB, 300 * KIB, 1500 * KIB)

    def get(self, session, key):
        status, body = session.http("GET", f"/v1/blobs/{self.bucket}/{key}", allowed=[404])
        return None if status == 404 else body

    def put(self, session, key, value):
        session.http("PUT", f"/v1/blobs/{self.bucket}/{key}", value)

    def delete(self, session, key):
        session.http("DELETE", f"/v1/blobs/{self.bucket}/{key}", allowed=[404])


class Counter(Workload):
    new_checker = checkers.Counter

    def step(self, number):
        self.do("write", lambda session: session.redis("INCR", self.name))
        self.do("read", self.state)

    def state(self, session):
        return int(session.redis("GET", self.name) or 0)


class GlobalCounter(Counter):
    kinds = ("write",)
    is_eventual = True

    def step(self, number):
        self.do("write", lambda session: session.redis("INCR", self.name), region=self.random.choice(self.regions))


class ScriptTransfers(Workload):
    """The keys have no hash tag, so in a bucket with several shards, each request spans shards."""

    ACCOUNTS = 5
    own = "script"
    rival = "watch"
    SCRIPT = """redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1])
    redis.call('DECRBY', KEYS[3], ARGV[1]) redis.call('INCRBY', KEYS[4], ARGV[1])"""

    def new_checker(self):
        return checkers.Transfers(self.ACCOUNTS)

    def step(self, number):
        pair = self.random.sample(range(self.ACCOUNTS), 2)
        # With so many amounts, the checker can tell which unknown transfers have taken effect.
        amount = self.random.randint(1, 10**9)
        keys = [f"{prefix}:{index}" for prefix in ("account", self.own) for index in pair]
        self.do("write", lambda session: self.transfer(session, keys, amount), pair, amount)
        self.do("read", self.state)

    def transfer(self, session, keys, amount):
        session.redis("EVAL", self.SCRIPT, len(keys), *keys, amount)

    def state(self, session):
        prefixes = {"balances": "account", "own": self.own, "rival": self.rival}
        keys = [f"{prefix}:{index}" for prefix in prefixes.values() for index in range(self.ACCOUNTS)]
        values = iter(session.redis("MGET", *keys))
        return {field: [int(next(values) or 0) for _ in range(self.ACCOUNTS)] for field in prefixes}


class WatchTransfers(ScriptTransfers):
    """Competes with the scripts for the same accounts, so after a missed conflict they differ from the books."""

    own = "watch"
    rival = "script"

    def transfer(self, session, keys, amount):
        payer, payee, payer_in_book, payee_in_book = keys
        try:
            session.redis("WATCH", payer, payee)
            balances = [int(value or 0) for value in session.redis("MGET", payer, payee)]
        except (Failed, *BROKEN) as error:
            raise Failed(REJECTED, f"not sent: {error}") from error
        session.redis("MULTI")
        session.redis("SET", payer, balances[0] - amount)
        session.redis("SET", payee, balances[1] + amount)
        session.redis("DECRBY", payer_in_book, amount)
        session.redis("INCRBY", payee_in_book, amount)
        if session.redis("EXEC") is None:
            raise Failed(REJECTED, "a watched key has changed")


class Logins(Workload):
    """Hashes with a TTL. Each has a new key, so only expiry and the tombstone purge keep the data steady."""

    new_checker = checkers.Logins
    pause_s = 0.6
    kinds = ("write", "read", "renew", "logout")
    TTL_S = 15
    # The first logins outlast the run, so that the restore has TTLs to compare.
    LASTING = 10
    SCRIPT = "redis.call('HSET', KEYS[1], 'user', 'ada', 'role', 'admin') return redis.call('EXPIRE', KEYS[1], ARGV[1])"

    def step(self, number):
        key = f"{self.name}:{number}"
        ttl = self.TTL_S if number > self.LASTING else LASTING_TTL_S
        self.do("write", lambda session: session.redis("EVAL", self.SCRIPT, 1, key, ttl), key, ttl)
        if number <= self.LASTING:
            return
        recent = f"{self.name}:{self.random.randint(max(self.LASTING + 1, number - 40), number)}"
        if number % 3:
            self.do("renew", lambda session: session.redis("EXPIRE", recent, ttl), recent, ttl)
        else:
            self.do("logout", lambda session: session.redis("DEL", recent), recent)
        read = f"{self.name}:{self.random.randint(max(1, number - 60) if number % 4 else 1, number)}"
        self.do("read", lambda session: self.exists(session, read), read)

    def exists(self, session, key):
        fields = session.redis("HMGET", key, "user", "role")
        assert fields in ([b"ada", b"admin"], [None, None]), f"{key} has {fields}"
        return any(fields)

    def state(self, session):
        return [key.decode() for key in session.redis("KEYS", f"{self.name}:*") if self.exists(session, key)]


class QueueJobs(Workload):
    """A producer and a worker of the queue service. The worker drops some jobs, which return after their lease."""

    new_checker = checkers.Jobs
    pause_s = 0.5
    kinds = ("write", "receive", "acknowledge")
    # The delay keeps a backlog, which faults and the restore must preserve.
    DELAY_MS = 5000

    def post(self, session, action, **fields):
        answer = session.json("POST", f"/v1/queues/{self.name}/{action}?bucket={self.bucket}", **fields)
        if answer is None:
            raise Failed(REJECTED, "the receipt is stale")
        return answer

    def step(self, number):
        message = {"id": f"job-{number}", "body": str(number), "attempts": 100, "delay_ms": self.DELAY_MS}
        self.do("write", lambda session: self.post(session, "send", messages=[message]), number)
        for job in self.do("receive", lambda session: self.receive(session, 3), value=LEASE_S) or ():
            if self.random.random() < 0.9:
                self.do("acknowledge", lambda session, job=job: self.acknowledge(session, job), job)

    def receive(self, session, count):
        messages = self.post(session, "receive", count=count, lease_ms=LEASE_S * 1000)["messages"]
        self.receipts = {int(message["body"]): message["receipt"] for message in messages}
        return [int(message["body"]) for message in messages]

    def acknowledge(self, session, job):
        self.post(session, "acknowledge", receipts=[self.receipts[job]])

    def state(self, session):
        counters = session.json("GET", f"/v1/queues/{self.name}?bucket={self.bucket}")
        jobs = set()

        def has_all():
            jobs.update(self.receive(session, 128))
            return len(jobs) >= counters["waiting"] + counters["leased"]

        wait_until("each job in the queue is delivered", has_all)
        return sorted(jobs)


class ListJobs(Workload):
    """The reliable queue of Redis libraries: a job moves to a second list, and leaves that when it is finished."""

    new_checker = checkers.Jobs
    pause_s = 0.5
    kinds = QueueJobs.kinds
    TAKE = """while redis.call('LLEN', KEYS[1]) > 10 do redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'RIGHT') end
    return redis.call('LRANGE', KEYS[2], 0, 2)"""

    def step(self, number):
        self.do("write", lambda session: session.redis("RPUSH", "waiting", number), number)
        for job in self.do("receive", self.receive, value=0) or ():
            self.do("acknowledge", lambda session, job=job: session.redis("LREM", "active", 1, job), job)

    def receive(self, session):
        return [int(job) for job in session.redis("EVAL", self.TAKE, 2, "waiting", "active")]

    def state(self, session):
        return [int(job) for key in ("active", "waiting") for job in session.redis("LRANGE", key, 0, -1)]


class Lock(Workload):
    """Tries to take a lock through any node, also while it is held. A holder renews, releases or abandons it."""

    new_checker = checkers.Lock
    kinds = ("write", "renew", "release")
    token = None

    @property
    def path(self):
        return f"/v1/locks/{self.name}?bucket={self.bucket}"

    def step(self, number):
        self.token = self.do("write", self.acquire, value=LEASE_S) or self.token
        if self.token is None:
            return
        choice = self.random.random()
        if choice < 0.6 and self.do("renew", self.renew, self.token, LEASE_S) is not False:
            return
        if choice < 0.95:
            self.do("release", lambda session: session.json("DELETE", f"{self.path}&token={self.token}"), self.token)
        self.token = None

    def acquire(self, session):
        granted = session.json("POST", self.path, ttl_ms=LEASE_S * 1000)
        return granted and granted["token"]

    def renew(self, session):
        return session.json("PUT", self.path, token=self.token, ttl_ms=LEASE_S * 1000) is not None

    def state(self, session):
        return wait_until("the lock is free", lambda: self.acquire(session))


class AuditLog(Workload):
    new_checker = checkers.AuditLog
    pause_s = 1

    def step(self, number):
        entry = f"payment {number}"
        if (last := self.do("write", lambda session: self.append(session, entry), value=entry)) is not None:
            index = self.random.randint(0, last)
            self.do("read", lambda session: self.read(session, index), index)

    def append(self, session, entry):
        return json.loads(session.http("POST", f"/v1/logs/{self.name}/entries", entry)[1])["index"]

    def read(self, session, index):
        return session.http("GET", f"/v1/logs/{self.name}/entries/{index}")[1].decode()

    def state(self, session):
        return [entry.decode() for entry in audit_logs.entries(session.node, self.name)]
