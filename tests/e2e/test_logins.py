"""Logins under load, and changes of users: their meaning beside redis-server, and their effect on every node."""

import hashlib
import signal
import socket

import pytest
import redis

from conftest import PATIENCE, Cluster, Node, freeze, wait_until


class Line:
    """A connection that shows each reply as text or a list, and an error as its first word."""

    def __init__(self, port, source="127.0.0.1"):
        self.stream = socket.create_connection(("127.0.0.1", port), PATIENCE, (source, 0))
        self.input = self.stream.makefile("rb")

    def send(self, line):
        words = [word.encode(errors="surrogateescape") for word in line.split(" ")]
        self.stream.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        return self

    def read(self):
        """The next reply. `closed` if there is none."""
        try:
            line = self.input.readline().decode(errors="replace").rstrip()
        except ConnectionResetError:
            line = ""
        if line[:1] in ("*", ">", "%"):
            return [self.read() for _ in range(int(line[1:]) * (2 if line[0] == "%" else 1))]
        if line[:1] in ("$", "=") and line != "$-1":
            return self.input.read(int(line[1:]) + 2)[:-2].decode()
        return line.split(" ")[0] if line.startswith("-") else line or "closed"

    def __call__(self, line):
        return self.send(line).read()


def sha(password):
    return hashlib.sha256(password.encode()).hexdigest()


PASSWORDS = ["a", "b", "", "\udcff", "sl1_like_token"]
CHANGES = [
    "on >a",
    ">b >b",
    f"!{sha('a')}",
    f"#{sha('b')}",
    "<b",
    "<b",
    f"#{sha('a')} >a",
    f"!{sha('a')}",
    ">a <a >",
    ">\udcff >sl1_like_token",
    "<\udcff nopass",
    "<\udcff >a +nosuch",
    "nopass",
    ">b",
    "off",
    "on",
    "resetpass",
    ">a reset on",
]


def test_passwords_change_as_in_redis_on_every_node(cluster, real_redis):
    ports = [node.redis_port for node in cluster.nodes]
    for turn, change in enumerate(CHANGES):
        seen = []
        for writing, others in ((ports[turn % 3], ports), (real_redis, [real_redis] * 3)):
            reply = Line(writing)(f"ACL SETUSER ada {change}")
            # An address with many wrong passwords would wait for its answers.
            source = "127.0.0.1" if writing == real_redis else f"127.0.1.{turn + 1}"
            logins = [
                Line(others[at % 3], source).send(f"AUTH ada {password}") for at, password in enumerate(PASSWORDS)
            ]
            seen.append((reply, [login.read() for login in logins]))
        assert seen[0] == seen[1], change


def test_change_holds_on_every_node_when_it_is_acknowledged(cluster):
    admins = [Line(node.redis_port) for node in cluster.nodes]
    assert admins[0]("ACL SETUSER bob on nopass ~*") == "+OK"
    users = [Line(node.redis_port) for node in cluster.nodes]
    assert [user("AUTH bob x") for user in users] == ["+OK"] * 3
    for turn in range(12):
        rule, expected = [("+ping", "+PONG"), ("-ping", "-NOPERM")][turn % 2]
        assert admins[turn % 3](f"ACL SETUSER bob {rule}") == "+OK"
        assert [user.read() for user in [user.send("PING") for user in users]] == [expected] * 3


def test_subscriber_stays_until_it_loses_its_channel(cluster, real_redis):
    for ports in ([node.redis_port for node in cluster.nodes[:2]], [real_redis] * 2):
        admin = Line(ports[0])
        for removal in ("SETUSER eve resetchannels &other", "DELUSER eve"):
            admin("ACL SETUSER eve reset on nopass +@all &news")
            listener = Line(ports[1])
            listener("AUTH eve x"), listener("SUBSCRIBE news")
            admin("ACL SETUSER eve -set &more"), admin("PUBLISH news allowed")
            assert listener.read() == ["message", "news", "allowed"]
            admin(f"ACL {removal}"), admin("PUBLISH news secret")
            assert listener.read() == "closed"


def test_user_that_deletes_itself_gets_the_reply(cluster, real_redis):
    for port in (cluster.nodes[1].redis_port, real_redis):
        own = Line(port)
        own("ACL SETUSER brief on nopass +@all"), own("AUTH brief x")
        assert [own("ACL DELUSER brief"), own.read()] == [":1", "closed"]


def test_requirepass_sets_the_password_of_the_default_user(cluster, real_redis):
    for ports in ([node.redis_port for node in cluster.nodes[:2]], [real_redis] * 2):
        admin = Line(ports[0])
        admin("CONFIG SET slowlog-log-slower-than 0")
        assert [admin(f"CONFIG SET requirepass {password}") for password in ("first", "second")] == ["+OK"] * 2
        other = Line(ports[1])
        assert [other(line) for line in ("PING", "AUTH first", "AUTH second")] == ["-NOAUTH", "-WRONGPASS", "+OK"]
        assert "second" not in str(admin("SLOWLOG GET"))
        assert [admin("CONFIG SET requirepass "), Line(ports[1])("PING")] == ["+OK", "+PONG"]


def test_change_is_unknown_while_a_member_is_silent():
    cluster = Cluster(3)
    try:
        cluster.wait_until_three_vote()
        first, _, last = cluster.nodes
        admin = redis.Redis(port=first.redis_port)
        freeze(last.process)

        def is_stored():
            with pytest.raises(redis.ResponseError) as raised:
                admin.execute_command("ACL", "SETUSER", "ada", "on", "nopass")
            return str(raised.value).startswith("UNKNOWN the change is stored")

        wait_until("the others store the change", is_stored)
        last.process.send_signal(signal.SIGCONT)
        wait_until("the member confirms it", lambda: admin.execute_command("ACL", "SETUSER", "ada", "on"))
        assert Line(last.redis_port)("AUTH ada x") == "+OK"
        cluster.wait_until_whole()
        last.kill()
        wait_until(
            "a dead member needs to confirm nothing", lambda: admin.execute_command("ACL", "SETUSER", "ada", "off"), 60
        )
    finally:
        cluster.close()


def test_guesses_keep_no_client_out(tmp_path):
    node = Node(tmp_path, 0).start()
    try:
        Line(node.redis_port)("ACL SETUSER app on >right")
        assert [Line(node.redis_port)(f"AUTH app {guess}") for guess in range(5)] == ["-WRONGPASS"] * 5
        passwords = ["stale", "right"] * 200
        for guess in range(10):
            passwords.insert(0, f"guess{guess}")
        logins = [(password, Line(node.redis_port).send(f"AUTH app {password}")) for password in passwords]
        assert {login.read() for password, login in logins if password == "right"} == {"+OK"}
        assert "the password of the user app is wrong" in node.log.read_text()
    finally:
        node.kill()
