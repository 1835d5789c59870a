"""Chromium on the S3 port: uploads and images from another origin, and uploaded pages."""

import json

from conftest import wait_until
from s3 import content, keys, serving
from s3_web import DOMAIN, allow_origin, public_policy, require_signatures, url_signer
from test_explorer import browser
from test_origins import site

__all__ = ["browser", "site"]
PUT = """async url => {
    const canvas = new OffscreenCanvas(7, 5);
    canvas.getContext('2d');
    const reply = await fetch(url, {method: 'PUT', body: await canvas.convertToBlob()});
    return reply.headers.get('etag');
}"""
POST = """async ({url, fields}) => {
    const body = new FormData();
    for (const [name, value] of Object.entries(fields)) body.append(name, value);
    body.append('file', new File(['posted'], 'ä b.txt'));
    return (await fetch(url, {method: 'POST', body})).status;
}"""
WIDTH = """src => new Promise((resolve, onerror) => {
    Object.assign(new Image(), {onload: event => resolve(event.target.naturalWidth), onerror, src});
})"""


def call(browser, function, argument):
    return browser.run(f"({function})({json.dumps(argument)}).catch(() => 'blocked')")


def visit(browser, url):
    browser.ask("Page.navigate", url=url)
    wait_until("the page is open", lambda: browser.run("document.readyState == 'complete' && location.href") == url)


def test_page_of_another_origin_uploads_and_shows_an_image(browser, site, tmp_path):
    # Chromium resolves every name under localhost to the loopback address by itself.
    with serving(tmp_path, "--s3-domain", DOMAIN) as port:
        require_signatures(port)
        bucket = port.new_bucket()
        allow_origin(port, bucket, f"http://127.0.0.1:{site}", ExposeHeaders=["ETag"])
        signer = url_signer(port)
        at = {"Bucket": bucket, "Key": "public/image"}
        url = signer.generate_presigned_url("put_object", at)
        visit(browser, f"http://localhost:{site}/")
        assert call(browser, PUT, url) == "blocked"
        assert keys(port.s3, bucket) == []

        visit(browser, f"http://127.0.0.1:{site}/")
        assert call(browser, PUT, url) == port.s3.head_object(**at)["ETag"]
        assert call(browser, POST, signer.generate_presigned_post(bucket, "up/${filename}")) == 204
        assert content(port.s3, bucket, "up/ä b.txt") == b"posted"

        link = url.partition("?")[0]
        assert call(browser, WIDTH, link) == "blocked"
        assert call(browser, WIDTH, signer.generate_presigned_url("get_object", at)) == 7
        port.s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket, "/public/*"))
        assert call(browser, WIDTH, f"{link}?v=3") == 7


def test_uploaded_page_runs_no_script_and_has_no_origin(browser, tmp_path):
    script = "<script>document.documentElement.id = 'changed'</script>"
    pages = {
        "text/html": f"<html id='intact'>{script}</html>",
        "image/svg+xml": f"<svg xmlns='http://www.w3.org/2000/svg' id='intact'>{script}</svg>",
    }
    with serving(tmp_path) as port:
        bucket = port.new_bucket()
        for number, (kind, page) in enumerate(pages.items()):
            port.s3.put_object(Bucket=bucket, Key=str(number), Body=page, ContentType=kind)
            visit(browser, f"{port.url}/{bucket}/{number}")
            assert browser.run("[document.documentElement.id, origin]") == ["intact", "null"]
