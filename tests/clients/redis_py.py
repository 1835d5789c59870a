"""The steps of the client matrix in redis-py. `tests/e2e/matrix.py` says what each step does."""

import json
import os
import sys

import redis
from redis.cluster import ClusterNode, RedisCluster

TIMEOUT_S = 5


def connect_through_sentinels(mode, sentinels, database):
    tls = {"ssl": True, "ssl_ca_certs": os.environ["REDIS_CA"]} if "REDIS_CA" in os.environ else {}
    login = {"password": os.environ.get("SENTINEL_PASSWORD"), **tls}
    sentinel = redis.Sentinel(sentinels, sentinel_kwargs=login, password=os.environ.get("REDIS_PASSWORD"), **tls)
    return (sentinel.slave_for if mode == "replica" else sentinel.master_for)("mymaster", db=database)


def connect(mode, addresses, database):
    nodes = [address.rsplit(":", 1) for address in addresses.split(",")]
    if mode in ("sentinel", "replica"):
        return connect_through_sentinels(mode, [(host, int(port)) for host, port in nodes], int(database))
    options = {"socket_timeout": TIMEOUT_S}
    if authority := os.environ.get("REDIS_CA"):
        options |= {"ssl": True, "ssl_ca_certs": authority, "username": os.environ["REDIS_USER"], "password": os.environ["REDIS_PASSWORD"]}
    if mode == "cluster":
        return RedisCluster(startup_nodes=[ClusterNode(host, int(port)) for host, port in nodes], **options)
    (host, port), *_ = nodes
    return redis.Redis(host=host, port=int(port), db=int(database), client_name="matrix", **options)


class Steps:
    def __init__(self, client):
        self.client = client

    def name(self):
        name = self.client.client_getname()
        return name.decode() if isinstance(name, bytes) else name

    def put(self, key, value, ttl_ms):
        self.client.set(key, value, px=ttl_ms or None)

    def get(self, key):
        value = self.client.get(key)
        return None if value is None else value.decode()

    def ttl(self, key):
        return self.client.pttl(key)

    def binary(self, key, digits):
        self.client.set(key, bytes.fromhex(digits))
        return self.client.get(key).hex()

    def incr(self, key):
        return self.client.incr(key)

    def scan(self, count):
        return [key.decode() for key in self.client.scan_iter(count=count)]

    def pipeline(self, prefix, count):
        pipe = self.client.pipeline(transaction=False)
        for index in range(count):
            pipe.set(f"{prefix}:{index}", index)
        for index in range(count):
            pipe.get(f"{prefix}:{index}")
        return [int(value) for value in pipe.execute()[count:]]

    def multi(self, key):
        _, number, value = self.client.pipeline(transaction=True).set(key, 1).incr(key).get(key).execute()
        return [number, value.decode()]

    def watch(self, key):
        with self.client.pipeline() as pipe:
            try:
                pipe.watch(key)
            finally:
                # The library itself forgets nothing that it was refused, and others use the connection next.
                pipe.immediate_execute_command("UNWATCH")

    def round(self, prefix, count, value):
        for key in (f"{prefix}:{index}" for index in range(count)):
            self.put(key, value, 0)
            if (found := self.get(key)) != value:
                raise ValueError(f"{key} is {found}")


def main():
    steps = Steps(connect(*sys.argv[1:]))
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        try:
            answer = {"ok": getattr(steps, name)(*arguments)}
        except Exception as error:
            answer = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(answer), flush=True)


main()
