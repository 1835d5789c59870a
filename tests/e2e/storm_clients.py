"""Redis clients of quorum buckets that record their operations for `slipring-history quorum`.

A request that was sent and not answered has an unknown outcome, and no request is sent twice. Times are milliseconds
since the history began. `crates/dev/history/src/quorum.rs` defines the fields of an operation.
"""

import itertools
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

# The checkers know the promises of these buckets by their names, and expect these numbers.
BUCKETS = {"default": 0, "cache": 1, "fsync": 2}
# A client waits longer than a node does for its replicas.
ANSWER_SECONDS = 2.5
CONNECT_SECONDS = 0.5
HOT_KEYS = 3
COLD_KEYS = 40
COUNTERS = 3
# The checkers compare each read with each write of its key, so clients move on to new keys after this time.
KEY_LIFE_MS = 8000
ROUNDING_MS = 2


class History:
    def __init__(self):
        self.began = time.monotonic()
        self.epoch_ms = int(time.time() * 1000)
        self.operations = []

    def now_ms(self):
        return int((time.monotonic() - self.began) * 1000)

    def skew_ms(self):
        """How far the wall clock, which nodes read, has moved away from the clock of this history."""
        return abs(int(time.time() * 1000) - self.epoch_ms - self.now_ms()) + ROUNDING_MS


def is_answered(operation):
    return operation["outcome"] in ("text", "integer")


class Client:
    """A client of one node, with a connection for each bucket."""

    def __init__(self, name, node, history):
        self.name = f"{name}@{node.index}"
        self.history = history
        self.values = (f"{self.name}-{number}" for number in itertools.count())
        options = {
            "host": node.redis.rsplit(":", 1)[0],
            "port": node.redis_port,
            "protocol": 2,
            "decode_responses": True,
            "socket_timeout": ANSWER_SECONDS,
            "socket_connect_timeout": CONNECT_SECONDS,
            "retry": Retry(NoBackoff(), 0),
        }
        self.connections = {bucket: redis.Connection(db=number, **options) for bucket, number in BUCKETS.items()}

    def set(self, bucket, key, expires_at=None):
        value = next(self.values)
        expiry = () if expires_at is None else ("PXAT", self.history.epoch_ms + expires_at)
        return self.perform(bucket, key, ("SET", key, value, *expiry), call="set", value=value, expires_at=expires_at)

    def read(self, bucket, key, is_final=False):
        call = "total" if key.startswith("counter") else "get"
        return self.perform(bucket, key, ("GET", key), call=call, is_final=is_final)

    def perform(self, bucket, key, command, **fields):
        """Sends a command, and records it. Returns whether the node has answered without an error."""
        operation = {"bucket": bucket, "key": key, "client": self.name, "is_final": False, **fields}
        operation["start"] = self.history.now_ms()
        self.history.operations.append(operation)
        operation["outcome"], operation["reply"] = exchange(self.connections[bucket], command)
        operation["end"] = self.history.now_ms()
        return is_answered(operation)

    def work(self, chance, stop):
        """Mixes operations on a few hot keys and many cold ones."""
        while not stop.wait(chance.uniform(0.001, 0.02)):
            (bucket,) = chance.choices(["default", "fsync", "cache"], [9, 8, 3])
            now_ms = self.history.now_ms()
            number = chance.randrange(HOT_KEYS) if chance.random() < 0.5 else HOT_KEYS + chance.randrange(COLD_KEYS)
            register = f"register-{now_ms // KEY_LIFE_MS}-{number}"
            counter = f"counter-{now_ms // KEY_LIFE_MS}-{chance.randrange(COUNTERS)}"
            match chance.choices(["set", "expiring", "delete", "get", "add", "total"], [7, 1, 2, 5, 4, 1]):
                case ["set"]:
                    self.set(bucket, register)
                case ["expiring"]:
                    self.set(bucket, register, now_ms + chance.randrange(50, 4000))
                case ["delete"]:
                    self.perform(bucket, register, ("DEL", register), call="delete")
                case ["get"]:
                    self.read(bucket, register)
                case ["add"]:
                    delta = chance.randrange(1, 10)
                    self.perform(bucket, counter, ("INCRBY", counter, delta), call="add", delta=delta)
                case ["total"]:
                    self.read(bucket, counter)


def exchange(connection, command):
    """The outcome of one command, and its reply or error."""
    try:
        connection.connect()
    except redis.RedisError as error:
        connection.disconnect()
        return "refused", str(error)
    try:
        connection.send_command(*command)
        reply = connection.read_response()
    except redis.BusyLoadingError as error:
        return "refused", str(error)
    except (redis.ConnectionError, redis.TimeoutError) as error:
        # The reply may still come, and must not be taken for that of the next command.
        connection.disconnect()
        return "unknown", str(error)
    except redis.RedisError as error:
        outcomes = {"NOREPLICAS": "refused", "OVERLOADED": "refused", "UNKNOWN": "unknown"}
        return outcomes.get(str(error).partition(" ")[0], "error"), str(error)
    return "integer" if isinstance(reply, int) else "text", reply
