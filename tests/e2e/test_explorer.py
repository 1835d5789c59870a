"""The page /explorer in a real browser. The tests are skipped on a system without Chromium."""

import contextlib
import json
import os
import select
import shutil
import subprocess
import tempfile

import pytest

from conftest import PATIENCE, Node, http, wait_until

CHROMIUM = shutil.which("chromium")
FLAGS = ("--headless", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update",
         "--disable-sync", "--remote-debugging-pipe")


class Browser:
    """A page of Chromium, driven by its DevTools protocol on two pipes."""

    def __init__(self, folder):
        (there, self.requests), (self.answers, back) = os.pipe(), os.pipe()
        # Only root needs this, and it turns off the protection of the browser.
        sandbox = ("--no-sandbox",) if os.geteuid() == 0 else ()
        command = [CHROMIUM, *FLAGS, *sandbox, f"--user-data-dir={folder}", "about:blank"]
        # Chromium reads requests from the file 3 and writes answers to the file 4.
        self.process = subprocess.Popen(["bash", "-c", f'exec "$@" 3<&{there} 4>&{back}', "bash", *command], pass_fds=(there, back),
                                        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        os.close(there), os.close(back)
        self.rest, self.count, self.session, self.errors, self.events = b"", 0, None, [], []
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log"):
            self.ask(f"{domain}.enable")

    def ask(self, method, **parameters):
        self.count += 1
        message = {"id": self.count, "method": method, "params": parameters} | ({"sessionId": self.session} if self.session else {})
        os.write(self.requests, json.dumps(message).encode() + b"\0")
        while True:
            while b"\0" not in self.rest:
                assert select.select([self.answers], [], [], PATIENCE)[0], f"{method} is not answered"
                part = os.read(self.answers, 1 << 16)
                assert part, "the browser has ended"
                self.rest += part
            answer, self.rest = self.rest.split(b"\0", 1)
            answer = json.loads(answer)
            if "method" in answer:
                self.events.append(answer)
            if answer.get("method") in ("Runtime.exceptionThrown", "Log.entryAdded"):
                self.errors.append(answer["params"])
            if answer.get("id") == self.count:
                assert "error" not in answer, answer
                return answer["result"]

    def run(self, script):
        """The value of an expression in the page."""
        answer = self.ask("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def type(self, text, submit=False):
        """Types into the focused element; then Ctrl+Enter or Tab."""
        self.ask("Input.insertText", text=text)
        key, modifiers = ("Enter", 2) if submit else ("Tab", 0)
        for kind in ("keyDown", "keyUp"):
            self.ask("Input.dispatchKeyEvent", type=kind, key=key, code=key, modifiers=modifiers, windowsVirtualKeyCode={"Enter": 13, "Tab": 9}[key])

    def text(self, selector):
        return self.run(f"document.querySelector({json.dumps(selector)})?.textContent ?? ''")

    def close(self):
        self.process.kill()
        self.process.wait()
        os.close(self.requests), os.close(self.answers)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("explorer"), 0, extra=("--membership", "local")).start()
    yield node
    node.kill()


@pytest.fixture
def browser():
    if not CHROMIUM:
        pytest.skip("Chromium is not installed")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, contextlib.closing(Browser(folder)) as browser:
        yield browser


@pytest.mark.feature_31
def test_page_sends_requests_and_shows_responses(node, browser):
    described = json.loads(http(node, "GET", "/openapi.json")[1])
    methods = sum(len(set(path) - {"parameters"}) for path in described["paths"].values())
    browser.ask("Page.navigate", url=f"http://{node.http}/explorer")
    links = "document.querySelectorAll('nav li a').length"
    wait_until("every operation is listed", lambda: browser.run(links) == methods)
    answered = lambda status: wait_until(f"the status is {status}", lambda: status in (text := browser.text("[role=status]")) and " bytes" in text)

    browser.run("document.querySelector('a[href=\"#put/v1/kv/{bucket}/{key}\"]').click()")
    wait_until("the form is there", lambda: browser.run("Boolean(document.querySelector('#body'))"))
    value = '{"big": 12345678901234567890, "a": ["it\'s <img src=x onerror=alert(1)>"], "none": {}}'
    browser.run("document.querySelector('#body').select()")
    browser.type(value, submit=True)
    answered("204")
    assert http(node, "GET", "/v1/kv/default/greeting")[1] == value.encode()
    command = browser.text("main pre")
    again = subprocess.run(["bash", "-c", command], capture_output=True, timeout=PATIENCE, text=True)
    assert "204 No Content" in again.stdout and http(node, "GET", "/v1/kv/default/greeting")[1] == value.encode(), command

    browser.run("location.hash = 'get/kv/{key}'")
    wait_until("another form is there", lambda: "/kv/{key}" == browser.text("h1 .path"))
    browser.run("document.querySelector('[name=key]').focus()")
    browser.type("greeting")
    assert browser.text(":focus") == "Options (2)", "Tab goes on"
    browser.type("")
    assert browser.text(":focus") == "Send"
    browser.type("", submit=True)
    answered("200")
    shown = browser.text("main pre[aria-label^=Body]")
    assert '"big": 12345678901234567890,\n' in shown and "<img src=x" in shown and '"none": {}' in shown, shown
    assert browser.errors == []
    browser.run("document.querySelector('form details').open = true, document.querySelector('[name=quorumCount]').focus()")
    browser.type("9", submit=True)
    answered("400")


def test_page_may_run_only_its_own_script(node, browser):
    headers = http(node, "GET", "/explorer")[2]
    assert "default-src 'none'" in headers["content-security-policy"] and "unsafe" not in headers["content-security-policy"]
    browser.ask("Page.navigate", url=f"http://{node.http}/explorer")
    wait_until("the page is there", lambda: browser.run("document.querySelectorAll('nav li a').length") or None)
    browser.run("document.body.append(Object.assign(document.createElement('script'), { textContent: 'planted = 1' }))")
    assert browser.run("typeof planted") == "undefined" and browser.errors
