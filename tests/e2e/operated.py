"""Single nodes as an operator sees them: their metrics, their logs and their certificates."""

import contextlib
import datetime
import ipaddress
import signal
import ssl
import time
from http.client import HTTPConnection, HTTPSConnection

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from conftest import Node, wait_until

DAY = 86_400


@contextlib.contextmanager
def running(folder, *extra, **variables):
    node = Node(folder, 0, extra=extra)
    node.environment = variables
    try:
        yield node.start()
    finally:
        node.kill()


def ask(node, method, path, body=None, headers=None):
    """The status and the body of a response. Checks no certificate."""
    unchecked = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unchecked.check_hostname, unchecked.verify_mode = False, ssl.CERT_NONE
    has_tls = "--tls-cert" in node.extra
    link = HTTPSConnection(node.http, context=unchecked) if has_tls else HTTPConnection(node.http)
    with contextlib.closing(link):
        link.request(method, path, body, headers or {})
        response = link.getresponse()
        return response.status, response.read()


def metrics(node):
    """The value of each series."""
    lines = ask(node, "GET", "/metrics")[1].decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return {series: float(value) for series, value in samples}


def metric(node, name, **labels):
    named = ",".join(f'{label}="{value}"' for label, value in labels.items())
    return metrics(node)[f"slipring_{name}{{{named}}}" if labels else f"slipring_{name}"]


def wait_for_line(node, *words):
    """The first line of the log with all these words."""

    def find():
        return next((line for line in node.log.read_text().splitlines() if all(w in line for w in words)), None)

    return wait_until(f"the log has {words}", find, 60)


def hang_up(node):
    """Sends SIGHUP, and waits until the node has read its files."""

    def count():
        return node.log.read_text().count("has read its files again")

    before = count()
    node.process.send_signal(signal.SIGHUP)
    wait_until("the node has read its files", lambda: count() > before, 60)


def certify(folder, name, begins_s=-DAY, ends_s=30 * DAY):
    """Writes a certificate for 127.0.0.1 that is its own authority, and its key. The times count from now."""
    key, now = ec.generate_private_key(ec.SECP256R1()), int(time.time())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    begin, end = (datetime.datetime.fromtimestamp(now + s, datetime.UTC) for s in (begins_s, ends_s))
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), x509.random_serial_number(), begin, end)
    hosts = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    signed = builder.add_extension(hosts, critical=False).sign(key, hashes.SHA256())
    pem, files = serialization.Encoding.PEM, (folder / f"{name}.pem", folder / f"{name}.key")
    files[0].write_bytes(signed.public_bytes(pem))
    files[1].write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    return files
