"""A Redis client that keeps the type of each reply, so that tests can compare servers exactly."""

import socket
from typing import Any

Word = bytes | str | int | float


def encoded(word: Word) -> bytes:
    return word if isinstance(word, bytes) else str(word).encode()


class Wire:
    """A string is `bytes`, a number `int` and an array `list`. All other replies are pairs of their first byte and their content."""

    def __init__(
        self, port: int, database: int | None = 0, protocol: int = 2, timeout: float = 60, host: str = "127.0.0.1"
    ) -> None:
        self.socket = socket.create_connection((host, port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        if protocol != 2:
            self.ask("HELLO", protocol)
        if database is not None:
            assert self.ask("SELECT", database) == OK

    def send(self, *words: Word) -> None:
        parts = [b"$%d\r\n%s\r\n" % (len(word), word) for word in map(encoded, words)]
        self.socket.sendall(b"*%d\r\n" % len(parts) + b"".join(parts))

    def read(self) -> Any:
        line = self.input.readline()
        if not line:
            raise ConnectionError("the server has closed the connection")
        kind, rest = line[:1].decode(), line[1:-2]
        if kind == ":":
            return int(rest)
        if kind in "$=" and rest != b"-1":
            text = self.input.read(int(rest) + 2)[:-2]
            return text if kind == "$" else (kind, text)
        if kind in "*~%>" and rest != b"-1":
            items = [self.read() for _ in range(int(rest) * (2 if kind == "%" else 1))]
            return items if kind == "*" else (kind, items)
        return kind, rest.decode(errors="replace")

    def ask(self, *words: Word) -> Any:
        self.send(*words)
        return self.read()

    def close(self) -> None:
        self.input.close()
        self.socket.close()


OK = ("+", "OK")
NO_STRING = ("$", "-1")
NO_ARRAY = ("*", "-1")


def error_of(reply: Any) -> str:
    """The text of an error. Empty for any other reply."""
    return str(reply[1]) if isinstance(reply, tuple) and reply[0] == "-" else ""
