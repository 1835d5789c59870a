"""What web applications send to the S3 port: forms, policies, and URLs with the bucket in the host name."""

import json
import urllib.parse
from typing import Any

from s3 import Port, Reply

DOMAIN = "s3.localhost"
FORM_TYPE = {"content-type": "multipart/form-data; boundary=frontier"}
FORM_END = b"--frontier--\r\n"


def part(name: str, value: bytes, filename: str | None = None) -> bytes:
    extra = "" if filename is None else f'; filename="{filename}"'
    return f'--frontier\r\nContent-Disposition: form-data; name="{name}"{extra}\r\n\r\n'.encode() + value + b"\r\n"


def form_body(fields: dict[str, str], data: bytes, filename: str = "cat.png", end: bytes = FORM_END) -> bytes:
    return b"".join(part(name, value.encode()) for name, value in fields.items()) + part("file", data, filename) + end


def send_url(port: Port, method: str, url: str, body: bytes = b"", headers: dict[str, str] | None = None) -> Reply:
    """Sends a request to the port, whatever host the URL names."""
    parts = urllib.parse.urlsplit(url)
    reply: Reply = port.send(method, f"{parts.path}?{parts.query}", body, {"host": parts.netloc} | (headers or {}))
    return reply


def public_policy(bucket: str, pattern: str = "/*", **changes: Any) -> str:
    resource = f"arn:aws:s3:::{bucket}{pattern}"
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": resource}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | changes]})


def allow_origin(port: Port, bucket: str, origin: str, **changes: Any) -> None:
    rule = {"AllowedOrigins": [origin], "AllowedMethods": ["GET", "PUT", "POST"], "AllowedHeaders": ["*"]}
    port.s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule | changes]})


def require_signatures(port: Port) -> None:
    port.command("user", "passwd", "default", given="a password\n")


def domain_url(port: Port) -> str:
    return str(port.url).replace("127.0.0.1", DOMAIN)


def url_signer(port: Port, version: str = "s3v4") -> Any:
    """A client that signs URLs with the bucket in the host name. It must send nothing itself."""
    return port.client(url=domain_url(port), signature_version=version, s3={"addressing_style": "virtual"})
