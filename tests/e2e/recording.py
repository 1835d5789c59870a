"""Clients of three protocols that record their operations on a strong bucket.

A history has one JSON object in each line:

| field | meaning |
|---|---|
| `client`, `key` | names. The keys `counter-N` hold sums, and the others hold values that are written only once |
| `call` | `get`, `set`, `delete`, `cas` (compare-and-set) or `add` |
| `value`, `expected`, `delta` | the arguments. A `cas` that expects null creates the key |
| `start`, `end` | microseconds. Without an `end`, the operation is open: it may take effect at any later time, or never |
| `seen` | the value that a `get` has returned, or the sum after an `add`, as text |
| `done` | whether a `delete` or a `cas` has changed the key |

A refused operation has had no effect, so the history omits it. No client sends a request twice.
"""

import dataclasses
import http.client
import itertools
import json
import random
import threading
import time

import grpc
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import test_grpc

# The answered operations after which a new key takes the place of a key.
KEY_OPERATIONS = 300
# The search for an order takes exponential time in the open writes of a key. With so many, the key is only read.
OPEN_WRITES_MAX = 7


class Refused(Exception):
    """The operation has had no effect."""


class Unknown(Exception):
    """The operation may have had an effect."""


class RedisClient:
    """redis-py, on one connection."""

    def __init__(self, node, bucket, timeout):
        host, port = node.redis.rsplit(":", 1)
        limits = {"socket_timeout": timeout, "socket_connect_timeout": timeout, "retry": Retry(NoBackoff(), 0)}
        self.redis = redis.Redis(host, int(port), db=bucket["number"], decode_responses=True, **limits)

    def ask(self, *command):
        pool = self.redis.connection_pool
        try:
            pool.release(pool.get_connection(command[0]))
        except redis.RedisError as error:
            raise Refused from error
        try:
            return self.redis.execute_command(*command)
        except (redis.ConnectionError, redis.TimeoutError) as error:
            raise Unknown from error
        except redis.ResponseError as error:
            if str(error).startswith(("NOREPLICAS ", "OVERLOADED ")):
                raise Refused from error
            if str(error).startswith("UNKNOWN "):
                raise Unknown from error
            raise

    def get(self, key):
        return {"seen": self.ask("GET", key)}

    def set(self, key, value):
        assert self.ask("SET", key, value)
        return {}

    def delete(self, key):
        return {"done": self.ask("DEL", key) == 1}

    def cas(self, key, expected, value):
        return {"done": bool(self.ask("SET", key, value, *(("IFEQ", expected) if expected else ("NX",))))}

    def add(self, key, delta):
        return {"seen": str(self.ask("INCRBY", key, delta))}

    def close(self):
        self.redis.close()


class HttpClient:
    """HTTP/1.1. A compare-and-set names the ETag of the last read, which stands for the value of that read."""

    def __init__(self, node, bucket, timeout):
        self.connection = http.client.HTTPConnection(node.http, timeout=timeout)
        self.bucket, self.etag = bucket["name"], None

    def ask(self, method, key, statuses, body=None, headers=None, route="kv"):
        try:
            if self.connection.sock is None:
                self.connection.connect()
        except OSError as error:
            raise Refused from error
        try:
            self.connection.request(method, f"/v1/{route}/{self.bucket}/{key}", body, headers or {})
            response = self.connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Unknown from error
        if response.status in (503, 504):
            raise Refused if response.status == 503 else Unknown
        assert response.status in statuses, (method, response.status, text)
        return response, text

    def get(self, key):
        response, text = self.ask("GET", key, (200, 404))
        self.etag = response.getheader("ETag")
        return {"seen": text if response.status == 200 else None}

    def set(self, key, value):
        self.ask("PUT", key, (204,), value)
        return {}

    def delete(self, key):
        return {"done": self.ask("DELETE", key, (204, 404))[0].status == 204}

    def cas(self, key, expected, value):
        condition = {"If-Match": self.etag} if expected else {"If-None-Match": "*"}
        return {"done": self.ask("PUT", key, (204, 412), value, condition)[0].status == 204}

    def add(self, key, delta):
        body, headers = json.dumps({"Add": {"delta": delta}}), {"Content-Type": "application/json"}
        [total] = json.loads(self.ask("POST", key, (200,), body, headers, "services/kv")[1]).values()
        return {"seen": str(total)}

    def close(self):
        self.connection.close()


class GrpcClient:
    """grpcio. A compare-and-set names the context of the last read."""

    OPTIONS = (
        *test_grpc.OPTIONS,
        ("grpc.enable_retries", 0),
        # Otherwise the client stays away from a restarted node for many seconds.
        ("grpc.initial_reconnect_backoff_ms", 200),
        ("grpc.max_reconnect_backoff_ms", 200),
    )

    def __init__(self, node, bucket, timeout):
        self.client = test_grpc.Client(node)
        # Reflection needs a node that answers, so it comes before the faults.
        self.client.pool.FindServiceByName("slipring.v1.Kv")
        self.client.channel.close()
        self.client.channel = grpc.insecure_channel(node.http, options=self.OPTIONS)
        self.bucket, self.timeout, self.context = bucket["name"], timeout, None

    def ask(self, method, key, is_conditional=False, **fields):
        """Returns the response, or None if the condition does not hold."""
        try:
            return self.client(f"Kv/{method}", timeout=self.timeout, bucket=self.bucket, key=key.encode(), **fields)
        except grpc.RpcError as error:
            refusal = test_grpc.Refusal(error)
            if is_conditional and refusal.kind == "conflict":
                return None
            # An error without a kind comes from the library.
            if refusal.kind not in (None, "unavailable", "overloaded", "outcome_unknown", "late"):
                raise
            raise (Refused if refusal.outcome == "unchanged" else Unknown) from error

    def get(self, key):
        response = self.ask("Get", key)
        [value] = response.values or [None]
        self.context = response.context
        return {"seen": value and value.decode()}

    def set(self, key, value):
        self.ask("Put", key, value=value.encode())
        return {}

    def delete(self, key):
        return {"done": self.ask("Delete", key).deleted}

    def cas(self, key, expected, value):
        condition = {"context": self.context} if expected else {"condition": "CONDITION_IF_ABSENT"}
        return {"done": self.ask("Put", key, True, value=value.encode(), **condition) is not None}

    def add(self, key, delta):
        return {"seen": str(self.ask("Increment", key, delta=delta).value)}

    def close(self):
        self.client.close()


PROTOCOLS = {"redis": RedisClient, "http": HttpClient, "grpc": GrpcClient}


@dataclasses.dataclass
class Key:
    name: str
    answered: int = 0
    # The writes that are under way, or that have an unknown outcome.
    open_writes: int = 0


class History:
    """The operations of all clients, and the few keys on which they compete."""

    def __init__(self):
        self.operations, self.lock, self.numbers = [], threading.Lock(), itertools.count()
        self.keys = [self.new_key(kind) for kind in ("register", "register", "register", "counter")]

    def new_key(self, kind):
        return Key(f"{kind}-{next(self.numbers)}")

    def choose_key(self):
        """Only answers wear a key out, so the keys of an outage are still in use after it."""
        with self.lock:
            index = random.randrange(len(self.keys))
            if self.keys[index].answered >= KEY_OPERATIONS:
                self.keys[index] = self.new_key(self.keys[index].name.split("-")[0])
            return self.keys[index]

    def perform(self, name, client, key, call, **arguments):
        """Runs and records one operation. Returns its answer, or None."""
        is_write = call != "get"
        with self.lock:
            if is_write and key.open_writes >= OPEN_WRITES_MAX:
                return None
            key.open_writes += is_write
        operation = {"client": name, "key": key.name, "call": call, **arguments, "start": now()}
        try:
            answer = getattr(client, call)(key.name, **arguments)
        except Refused:
            with self.lock:
                key.open_writes -= is_write
            return None
        except Unknown:
            self.operations.append(operation)
            return None
        self.operations.append({**operation, **answer, "end": now()})
        with self.lock:
            key.open_writes -= is_write
            key.answered += 1
        return answer

    def work(self, name, client, is_reader, stop):
        """Sends random operations until `stop` is set."""
        for number in itertools.count():
            if stop.wait(random.uniform(0, 0.02)):
                return
            key, value = self.choose_key(), f"{name}-{number}"
            # A client writes only after a read has succeeded. So a dead node causes few open writes.
            found = self.perform(name, client, key, "get")
            if found is None or is_reader:
                continue
            if key.name.startswith("counter"):
                self.perform(name, client, key, "add", delta=random.randint(1, 1000))
                continue
            calls = {"set": {"value": value}, "cas": {"expected": found["seen"], "value": value}, "delete": {}}
            [call] = random.choices(list(calls), weights=(2, 3, 1))
            self.perform(name, client, key, call, **calls[call])


def now():
    return time.monotonic_ns() // 1000
