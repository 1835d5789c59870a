"""A node sends to a collector as the specifications of OTLP and of its variables say."""

import contextlib
import gzip
import http.server
import ssl
import threading
import time

import pytest
import redis
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2 as metrics_service
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as trace_service

from conftest import wait_until
from operated import certify, metric, running, wait_for_line

ACCEPTED = (200, {}, b"")


class Collector(http.server.ThreadingHTTPServer):
    """Answers requests with spans from a list, and then accepts them. The status 0 closes the connection."""

    def __init__(self, answers, tls):
        super().__init__(("127.0.0.1", 0), Receiver)
        self.answers, self.requests, self.spans, self.reports = list(answers), [], [], []
        self.socket = tls.wrap_socket(self.socket, server_side=True) if tls else self.socket
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"


class Receiver(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body, server = self.rfile.read(int(self.headers["content-length"])), self.server
        body = gzip.decompress(body) if self.headers["content-encoding"] == "gzip" else body
        status, headers, reply = ACCEPTED
        if self.path.endswith("metrics"):
            server.reports.append(metrics_service.ExportMetricsServiceRequest.FromString(body))
        else:
            [part] = trace_service.ExportTraceServiceRequest.FromString(body).resource_spans
            status, headers, reply = server.answers.pop(0) if server.answers else ACCEPTED
            resource = {one.key: one.value.string_value for one in part.resource.attributes}
            seen = {"at": time.monotonic(), "path": self.path, "port": self.client_address[1], "body": body}
            server.requests.append({**seen, **resource, **self.headers})
            server.spans += [span.name for span in part.scope_spans[0].spans if status == 200 and span.kind == 2]
        if not status:
            self.close_connection = True
            return
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(reply)}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def collecting(*answers, tls=None):
    with Collector(answers, tls) as collector:
        threading.Thread(target=collector.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield collector
        finally:
            collector.shutdown()


def traced(folder, collector, **variables):
    variables = {"EXPORTER_OTLP_ENDPOINT": collector.url, "TRACES_SAMPLER": "always_on", **variables}
    return running(folder, **{f"OTEL_{name}": str(value) for name, value in variables.items()})


def write(node, count=1):
    client = redis.Redis(port=node.redis_port)
    for _ in range(count):
        client.set("key", 1)


def test_full_batches_leave_at_once_and_the_rest_at_the_stop(tmp_path):
    with collecting() as collector, traced(tmp_path, collector, BSP_SCHEDULE_DELAY=3_600_000) as node:
        write(node, 2_000)
        wait_until("full batches arrive", lambda: len(collector.requests) >= 3)
        assert metric(node, "spans_dropped_total") == 0
        wait_until("the first metrics arrive", lambda: collector.reports)
        assert node.terminate() == 0
        assert collector.spans.count("set") == 2_000 and len(collector.reports) == 2
        assert len({request["port"] for request in collector.requests}) == 1, "the connection stays open"


def test_passing_failures_are_repeated_after_the_asked_pause(tmp_path):
    answers = [(503, {"Retry-After": 2}, b""), (0, {}, b""), (429, {}, b"")]
    with collecting(*answers) as collector, traced(tmp_path, collector, EXPORTER_OTLP_TIMEOUT=0) as node:
        write(node)
        wait_until("the span arrives", lambda: "set" in collector.spans)
        first, second, *_ = requests = collector.requests[:4]
        assert second["at"] - first["at"] >= 2 and {request["body"] for request in requests} == {first["body"]}
        assert metric(node, "telemetry_incidents_total", reason="repeated") == 3
        assert metric(node, "spans_dropped_total") == 0


@pytest.mark.parametrize(
    ("answer", "reason", "words"),
    [
        ((400, {}, b"\x12\x08bad data"), "refused", "bad data"),
        ((500, {}, b""), "refused", "500"),
        ((200, {}, b"\x0a\x0b\x08\x01\x12\x07too old"), "partial", "too old"),
        ((503, {"Retry-After": 600}, b""), "given_up", "503"),
    ],
)
def test_final_failure_is_counted_and_not_repeated(tmp_path, answer, reason, words):
    with collecting(answer) as collector, traced(tmp_path, collector) as node:
        write(node)
        wait_for_line(node, f'reason="{reason}"', words)
        assert metric(node, "telemetry_incidents_total", reason=reason) and metric(node, "spans_dropped_total")
        assert node.terminate() == 0
        assert [request["body"] for request in collector.requests].count(collector.requests[0]["body"]) == 1


def test_variables_set_tls_headers_compression_and_the_resource(tmp_path):
    server, client = certify(tmp_path, "collector"), certify(tmp_path, "client")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=client[0])
    tls.load_cert_chain(*server)
    tls.verify_mode = ssl.CERT_REQUIRED
    variables = {
        "EXPORTER_OTLP_CERTIFICATE": server[0],
        "EXPORTER_OTLP_CLIENT_CERTIFICATE": client[0],
        "EXPORTER_OTLP_CLIENT_KEY": client[1],
        "EXPORTER_OTLP_HEADERS": "authorization=Bearer%20a=b, team = c",
        "EXPORTER_OTLP_COMPRESSION": "gzip",
        "RESOURCE_ATTRIBUTES": "service.name=loses,site=a%2Cb",
        "SERVICE_NAME": "store",
        "TRACES_SAMPLER": "traceidratio",
        "TRACES_SAMPLER_ARG": 100,
        "METRIC_EXPORT_INTERVAL": 1,
    }
    expected = {"authorization": "Bearer a=b", "team": "c", "content-encoding": "gzip", "path": "/own"}
    with (
        collecting(ACCEPTED, (0, {}, b""), tls=tls) as collector,
        traced(tmp_path, collector, EXPORTER_OTLP_TRACES_ENDPOINT=f"{collector.url}/own", **variables) as node,
    ):
        write(node)
        wait_until("spans and metrics arrive", lambda: collector.spans and collector.reports)
        assert collector.requests[0].items() >= {**expected, "service.name": "store", "site": "a,b"}.items()
        for name in ("TRACES_SAMPLER_ARG", "METRIC_EXPORT_INTERVAL"):
            wait_for_line(node, f"OTEL_{name} is ignored")
        client[1].write_text("broken")
        write(node)
        wait_until("a new connection uses the last good key", lambda: collector.spans.count("set") == 2)
        wait_for_line(node, 'reason="files"', "client.key")


def test_unknown_authority_gets_no_data(tmp_path):
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(*certify(tmp_path, "collector"))
    with collecting(tls=tls) as collector, traced(tmp_path, collector) as node:
        wait_for_line(node, "collector", "UnknownIssuer")
        assert node.terminate() == 0 and not collector.reports


def test_disabled_export_sends_nothing(tmp_path):
    with collecting() as collector, traced(tmp_path, collector, SDK_DISABLED="True") as node:
        write(node)
        assert node.terminate() == 0
        assert not collector.requests and not collector.reports
