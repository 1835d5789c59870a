"""The client of a soak workload: it sends each request once to a random node, and has the outcome recorded and checked."""

import collections
import contextlib
import copy
import http.client
import json
import random
import threading
import time

import redis

from conftest import PATIENCE
from soak_checkers import DONE, REJECTED, UNKNOWN, Operation

# Longer than the request timeout of the nodes, so that they name most outcomes themselves.
TIMEOUT_S = 7
# A client prefers other nodes for so long after a failure. Otherwise it would spend a fault waiting for one node.
AVOID_S = 5
REDIS_OUTCOMES = {"NOREPLICAS": REJECTED, "OVERLOADED": REJECTED, "UNKNOWN": UNKNOWN}
HTTP_OUTCOMES = {503: REJECTED, 504: UNKNOWN}
BROKEN = (OSError, http.client.HTTPException, redis.ConnectionError, redis.TimeoutError)


class Failed(Exception):
    def __init__(self, outcome, reason):
        super().__init__(reason)
        self.outcome = outcome


class Session:
    """The Redis port and the HTTP port of one node."""

    def __init__(self, node, bucket):
        self.node = node
        self.bucket = bucket
        self.connection = None
        self.avoided_until = 0

    def connect(self):
        try:
            # A node that has just joined may not know the bucket yet.
            status, body = self.http("GET", f"/v1/buckets/{self.bucket}", allowed=[404])
            if status == 404:
                raise Failed(REJECTED, body)
            host, port = self.node.redis.split(":")
            connection = redis.Connection(host, port, db=json.loads(body)["number"], socket_timeout=TIMEOUT_S)
            connection.connect()
            return connection
        except (Failed, *BROKEN) as error:
            raise Failed(REJECTED, f"no connection: {error}") from error

    def drop_closed_connection(self):
        """Avoids an unknown outcome after each restart, which would weaken the checks."""
        try:
            if self.connection:
                self.connection.can_read()
        except BROKEN:
            self.close()

    def redis(self, *command):
        self.connection = self.connection or self.connect()
        try:
            self.connection.send_command(*command)
            reply = self.connection.read_response()
            for element in reply if isinstance(reply, list) else ():
                if isinstance(element, redis.ResponseError):
                    raise element
            return reply
        except redis.ResponseError as error:
            if outcome := REDIS_OUTCOMES.get(str(error).split()[0]):
                raise Failed(outcome, error) from error
            raise

    def http(self, method, path, body=None, allowed=()):
        """The status and the body of a success, or of an `allowed` error."""
        with contextlib.closing(http.client.HTTPConnection(self.node.http, timeout=TIMEOUT_S)) as connection:
            try:
                connection.connect()
            except OSError as error:
                raise Failed(REJECTED, f"not sent: {error}") from error
            connection.request(method, path, body)
            response = connection.getresponse()
            answer = response.read()
        if response.status in HTTP_OUTCOMES:
            raise Failed(HTTP_OUTCOMES[response.status], answer.decode())
        assert response.status < 300 or response.status in allowed, (response.status, answer)
        return response.status, answer

    def json(self, method, path, **fields):
        """The JSON of a success, or None after a conflict."""
        status, body = self.http(method, path, json.dumps(fields) if fields else None, allowed=[409])
        return None if status == 409 else json.loads(body or "{}")

    def close(self):
        if self.connection:
            self.connection.disconnect()
        self.connection = None


class Workload:
    """One sequential client. A subclass has `new_checker()`, `step(number)` and `state(session)`."""

    pause_s = 0.3
    # The operations that must succeed again after each fault.
    kinds = ("write", "read")
    # Whether a healthy cluster may need time to show all writes.
    is_eventual = False

    def __init__(self, name, bucket, regions, report):
        self.name = name
        self.bucket = bucket
        self.regions = regions
        self.report = report
        self.random = random.Random(f"{report.seed} {name}")
        self.checker = self.new_checker()
        self.sessions = {}
        self.done = collections.Counter()
        # Keeps the history sequential while another thread reads the state.
        self.turn = threading.Lock()

    def run(self, stop):
        number = 0
        while not stop.wait(self.random.uniform(0, 2 * self.pause_s)):
            number += 1
            with self.turn, self.report.checking(self.name):
                self.step(number)

    def send(self, op, request, cluster):
        """Calls `request(session)` once, and completes `op` with its outcome."""
        sessions = [self.sessions.setdefault(node, Session(node, self.bucket)) for node in cluster.nodes]
        op.began = self.report.now()
        session = self.random.choice([one for one in sessions if one.avoided_until <= op.began] or sessions)
        op.node = session.node.index
        session.drop_closed_connection()
        try:
            op.result = request(session)
        except Exception as error:  # noqa: BLE001
            op.outcome = error.outcome if isinstance(error, Failed) else UNKNOWN
            op.error = str(error)
            session.close()
            session.avoided_until = self.report.now() + AVOID_S
            if not isinstance(error, (Failed, *BROKEN)):
                self.report.violation(self.name, f"a reply of node {op.node} to {op.kind} names no outcome: {error!r}")
        op.ended = self.report.now()
        return op

    def record(self, op):
        self.report.operation(self.name, op)
        self.done[op.kind] += op.outcome == DONE
        for violation in self.checker.check(op):
            self.report.violation(self.name, f"{violation} ({op.kind} through node {op.node})")
        return op.result

    def do(self, kind, request, key=None, value=None, region=None):
        """Runs and checks an operation. Returns its result, or None if it is not done."""
        return self.record(self.send(Operation(kind, key, value), request, region or self.regions[0]))

    def verify(self, cluster):
        """Reads and checks all data of the workload in a healthy cluster."""
        with self.turn, self.report.checking(self.name):
            self.read_all("state", cluster)

    def read_all(self, kind, cluster):
        """Records the state as an operation of this kind, and returns it. The caller must have the turn."""
        deadline = time.monotonic() + PATIENCE
        while True:
            op = self.send(Operation(kind), self.state, cluster)
            is_behind = self.is_eventual and any(copy.deepcopy(self.checker).check(op))
            if (op.outcome == DONE and not is_behind) or time.monotonic() > deadline:
                break
            time.sleep(1)
        assert op.outcome == DONE, f"the state cannot be read: {op.error}"
        return self.record(op)
