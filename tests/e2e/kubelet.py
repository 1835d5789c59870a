"""Stands in for the scheduler, the kubelet and the name server of Kubernetes, so that the pods of a real API server run.

A pod has its own network, processes and mounts. Its root has only the binary and the C library. Its user, volumes, variables,
probes and stop hook come from its manifest. Images, resource limits, capabilities and network policies have no effect, and the
name of a service leads straight to its pods.
"""

import base64
import json
import os
import pathlib
import re
import shlex
import signal
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPSConnection

from conftest import BINARY, COMMAND_TIMEOUT
from packagers import program

# The seconds between two looks at the API server, and between two starts of a container.
POLL = 0.5
RESTART_DELAY = 3
# The most pods of one test, including those that have ended.
PODS_MAX = 200
PATH = f"{os.environ['PATH']}:/usr/sbin"


class Api:
    """The objects of one namespace."""

    def __init__(self, config, namespace):
        config = json.loads(pathlib.Path(config).read_text())
        self.address = config["clusters"][0]["cluster"]["server"].removeprefix("https://")
        self.token = config["users"][0]["user"]["token"]
        self.namespace = namespace
        self.context = ssl._create_unverified_context()

    def ask(self, method, path, body=None):
        """Returns None for an object that does not exist, or whose name another object has taken."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        connection = HTTPSConnection(self.address, context=self.context, timeout=COMMAND_TIMEOUT)
        try:
            connection.request(
                method, f"/api/v1/namespaces/{self.namespace}/{path}", body and json.dumps(body), headers
            )
            response = connection.getresponse()
            answer = json.loads(response.read())
        finally:
            connection.close()
        assert response.status < 300 or response.status in (404, 409), answer
        return answer if response.status < 300 else None


class Sandbox:
    """Namespaces that a script has set up. All their processes end with it."""

    def __init__(self, script, parent=None):
        command = ["unshare", "--net", "--mount-proc", "--pid", "--fork", "--kill-child"]
        command += ["sh", "-ec", f"{script}\necho ready; exec cat"]
        command = [*(parent.enter("--net") if parent else []), *command]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={"PATH": PATH})
        assert self.process.stdout.readline() == b"ready\n", script
        self.pid = child_of(self.process)

    def enter(self, *namespaces):
        return [program("nsenter"), f"--target={self.pid}", *namespaces]

    def configure(self, commands):
        command = [*self.enter("--net"), "ip", "-batch", "-"]
        subprocess.run(command, input=commands, text=True, env={"PATH": PATH}, check=True)

    def close(self):
        self.process.communicate()


def child_of(process):
    """The process that `unshare` or `nsenter` has forked, or None."""
    children = subprocess.run(["pgrep", "-P", str(process.pid)], capture_output=True, check=False).stdout.split()
    return int(children[0]) if children else None


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)


class Pod:
    def __init__(self, kubelet, manifest, number):
        self.kubelet, self.api = kubelet, kubelet.api
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        self.name, self.number, self.ip = self.metadata["name"], number, kubelet.address(number)
        self.folder = kubelet.folder / f"pod-{number}"
        self.log = kubelet.folder / f"log-{self.name}"
        (self.container,) = self.spec["containers"]
        self.sandbox = self.process = self.inside = None
        self.starting = threading.Lock()
        self.is_deleted = threading.Event()
        self.has_address = self.is_ready = False

    def run(self):
        self.api.ask("POST", f"pods/{self.name}/binding", {"metadata": {"name": self.name}, "target": {"name": "here"}})
        self.sandbox = Sandbox(self.build_root())
        try:
            self.kubelet.connect(self)
            self.has_address = True
            self.report("Running")
            if self.spec["restartPolicy"] == "Never":
                containers = [*self.spec.get("initContainers", []), self.container]
                is_done = all(self.start(container).wait() == 0 for container in containers)
                self.report("Succeeded" if is_done else "Failed")
            else:
                self.serve()
        finally:
            self.has_address = False
            self.sandbox.close()
        if self.spec["restartPolicy"] != "Never":
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
            self.api.ask("DELETE", f"pods/{self.name}", options)

    def build_root(self):
        """The script that mounts the image and the volumes."""
        (self.folder / "root").mkdir(parents=True)
        search = f"{self.api.namespace}.svc.cluster.local svc.cluster.local cluster.local"
        lines = [
            f"mount -t tmpfs -o mode=755 image {self.folder}/root; cd {self.folder}/root",
            "mkdir -p etc dev proc usr/local/bin; mkdir -m 1777 tmp; mount -t proc proc proc",
            "for path in /lib /lib64; do [ ! -e $path ] || { mkdir .$path; mount --bind -o ro $path .$path; }; done",
            "[ ! -e /usr/lib ] || { mkdir usr/lib; mount --bind -o ro /usr/lib usr/lib; }",
            "for path in /dev/null /dev/urandom; do touch .$path; mount --bind $path .$path; done",
            f"touch usr/local/bin/slipring; mount --bind -o ro {BINARY} usr/local/bin/slipring",
            f"printf 'nameserver {self.kubelet.address(1)}\\nsearch {search}\\noptions ndots:5\\n' > etc/resolv.conf",
            "printf '127.0.0.1 localhost\\n::1 localhost\\n' > etc/hosts",
        ]
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in self.container["volumeMounts"]:
            source, mode = self.volume(volumes[mount["name"]]), "ro" if mount.get("readOnly") else "rw"
            lines.append(f"mkdir -p .{mount['mountPath']}; mount --bind -o {mode} {source} .{mount['mountPath']}")
        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            lines.append(f"mount -o remount,ro {self.folder}/root")
        return "\n".join(lines)

    def volume(self, volume):
        """The folder of a volume. As with `fsGroup`, it belongs to root and to the group of the pod."""
        folder, files = self.folder / volume["name"], {}
        match volume:
            case {"persistentVolumeClaim": {"claimName": claim}}:
                folder = self.kubelet.folder / self.api.ask("GET", f"persistentvolumeclaims/{claim}")["metadata"]["uid"]
            case {"secret": {"secretName": secret}}:
                files = self.secret(secret)
            case _:
                assert "emptyDir" in volume, volume
        folder.mkdir(exist_ok=True)
        os.chown(folder, 0, self.spec["securityContext"]["fsGroup"])
        folder.chmod(0o2775)
        for name, text in files.items():
            (folder / name).write_text(text)
            (folder / name).chmod(volume["secret"]["defaultMode"])
        return folder

    def secret(self, name):
        data = self.api.ask("GET", f"secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def variables(self, container):
        fields = {"metadata.name": self.name, "metadata.namespace": self.api.namespace, "status.podIP": self.ip}
        # Before Kubernetes 1.35, a pod lacks this label.
        fields["metadata.labels['topology.kubernetes.io/zone']"] = ""
        variables = {"PATH": "/usr/local/bin"}
        for source in container.get("envFrom", []):
            variables |= self.secret(source["secretRef"]["name"])
        for entry in container["env"]:
            match entry:
                case {"valueFrom": {"fieldRef": {"fieldPath": field}}}:
                    value = fields[field]
                case {"valueFrom": {"configMapKeyRef": {"name": name, "key": key}}}:
                    value = self.api.ask("GET", f"configmaps/{name}")["data"][key]
                case _:
                    value = expand(entry["value"], variables)
            variables[entry["name"]] = value
        return variables

    def start(self, container):
        variables, security = self.variables(container), self.spec["securityContext"]
        user = f"--userspec={security['runAsUser']}:{security['runAsGroup']}"
        # The words before a command that runs in the container.
        self.inside = [*self.sandbox.enter("--net", "--mount", "--pid"), "env", "-i"]
        self.inside += [f"{name}={value}" for name, value in variables.items()]
        self.inside += ["/usr/sbin/chroot", user, f"--groups={security['fsGroup']}", f"{self.folder}/root"]
        (self.kubelet.folder / f"exec-{self.name}").write_text(f'exec {shlex.join(self.inside)} "$@"\n')
        return self.execute("slipring", *(expand(argument, variables) for argument in container["args"]))

    def execute(self, *command):
        with open(self.log, "ab") as log:
            return subprocess.Popen([*self.inside, *command], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def serve(self):
        """Restarts the container until the pod is deleted."""
        while not self.is_deleted.is_set():
            with self.starting:
                self.process = process = self.start(self.container)
            self.watch(process)
            self.set_ready(False)
            if process.poll() is None:
                self.stop(process)
            self.is_deleted.wait(RESTART_DELAY)

    def watch(self, process):
        """Runs the probes. Returns when the container has ended, or must end."""
        name, failures = "startupProbe", 0
        while process.poll() is None and failures < self.container[name]["failureThreshold"]:
            if self.passes(self.container[name]):
                name, failures = "livenessProbe", 0
                self.set_ready(self.passes(self.container["readinessProbe"]))
            else:
                failures += 1
            if self.is_deleted.wait(min(self.container[one]["periodSeconds"] for one in (name, "readinessProbe"))):
                return

    def passes(self, probe):
        if "exec" in probe:
            return self.execute(*probe["exec"]["command"]).wait() == 0
        request = probe["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        host = f"[{self.ip}]" if ":" in self.ip else self.ip
        url = f"{request['scheme']}://{host}:{ports[request['port']]}{request['path']}"
        command = [*self.kubelet.machine.enter("--net"), "curl", "-fskg", "--noproxy", "*", "--max-time", "30", url]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def stop(self, process):
        hook = self.execute(*self.container["lifecycle"]["preStop"]["exec"]["command"])
        while hook.poll() is None and process.poll() is None:
            time.sleep(POLL)
        if process.poll() is None and (pid := child_of(process)):
            self.kubelet.stops.append((self.name, hook.returncode))
            os.kill(pid, signal.SIGTERM)
        process.wait(self.spec["terminationGracePeriodSeconds"])

    def lose_data(self):
        """Ends the container, which then starts on an empty volume."""
        (volume,) = (volume for volume in self.spec["volumes"] if volume["name"] == "data")
        with self.starting:
            os.kill(child_of(self.process), signal.SIGKILL)
            self.process.wait()
            subprocess.run(["find", self.volume(volume), "-mindepth", "1", "-delete"], check=True)

    def set_ready(self, is_ready):
        if is_ready != self.is_ready:
            self.is_ready = is_ready
            self.report("Running")

    def report(self, phase):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        conditions = [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}]
        status = {"phase": phase, "podIP": self.ip, "podIPs": [{"ip": self.ip}], "conditions": conditions}
        self.api.ask("PATCH", f"pods/{self.name}/status", {"status": status})


class Kubelet:
    """Runs the pods of one namespace, on a network without a route to any other."""

    def __init__(self, api, folder, is_ipv6=False):
        self.api, self.folder, self.is_ipv6 = api, folder, is_ipv6
        # All pods so far, by their ids.
        self.pods = {}
        # The name and the exit code of each stop hook that has ended before its node.
        self.stops = []
        self.hosts = folder / "hosts"
        self.hosts.write_text("")
        # Without an address of its own, a bridge borrows one from its ports. Pods would lose the name server when that pod ends.
        bridge = "ip link add bridge0 address 02:00:00:00:00:01 type bridge"
        self.machine = Sandbox(f"{bridge}; ip link set bridge0 up; ip link set lo up")
        self.machine.configure(self.assignment(1, "bridge0"))
        server = [program("dnsmasq"), "--no-daemon", "--conf-file=", "--no-resolv", "--no-hosts", "--local=/#/"]
        with open(folder / "log-dns", "wb") as log:
            command = [*self.machine.enter("--net"), *server, f"--addn-hosts={self.hosts}"]
            self.name_server = subprocess.Popen(command, stderr=log)
        self.is_closing = threading.Event()
        self.threads = ThreadPoolExecutor(PODS_MAX)
        self.tasks = [self.threads.submit(self.follow)]

    def address(self, number):
        return f"fd00:1::{number}" if self.is_ipv6 else f"10.0.0.{number}"

    def assignment(self, number, card):
        return f"address add {self.address(number)}/{'64 nodad' if self.is_ipv6 else '24'} dev {card}\n"

    def connect(self, pod):
        card = f"card{pod.number}"
        self.machine.configure(
            f"link add {card} type veth peer name eth0 netns {pod.sandbox.pid}\nlink set {card} master bridge0 up\n"
        )
        pod.sandbox.configure(f"{self.assignment(pod.number, 'eth0')}link set eth0 up\nlink set lo up\n")

    def follow(self):
        while not self.is_closing.wait(POLL):
            manifests = {one["metadata"]["uid"]: one for one in self.api.ask("GET", "pods")["items"]}
            for uid, manifest in manifests.items():
                if uid not in self.pods:
                    self.pods[uid] = Pod(self, manifest, len(self.pods) + 2)
                    self.tasks.append(self.threads.submit(self.pods[uid].run))
            for uid, pod in self.pods.items():
                if uid not in manifests or "deletionTimestamp" in manifests[uid]["metadata"]:
                    pod.is_deleted.set()
            self.publish_names()

    def publish_names(self):
        lines = []
        for service in self.api.ask("GET", "services")["items"]:
            spec, name = service["spec"], f"{service['metadata']['name']}.{self.api.namespace}.svc.cluster.local"
            for pod in self.pods.values():
                is_selected = spec["selector"].items() <= pod.metadata["labels"].items()
                if is_selected and pod.has_address and (pod.is_ready or spec.get("publishNotReadyAddresses")):
                    lines.append(f"{pod.ip} {name}\n")
                    if pod.spec.get("subdomain") == service["metadata"]["name"]:
                        lines.append(f"{pod.ip} {pod.name}.{name}\n")
        if "".join(lines) != self.hosts.read_text():
            self.hosts.write_text("".join(lines))
            self.name_server.send_signal(signal.SIGHUP)

    def running(self):
        """The pods of nodes, by their names."""
        pods = list(self.pods.values())
        return {pod.name: pod for pod in pods if pod.has_address and pod.spec["restartPolicy"] != "Never"}

    def check(self):
        """Raises the error of any thread."""
        for task in self.tasks:
            if task.done():
                task.result()

    def close(self):
        self.is_closing.set()
        self.tasks[0].exception()
        for pod in self.pods.values():
            pod.is_deleted.set()
            if pod.sandbox:
                pod.sandbox.process.kill()
        self.threads.shutdown()
        self.name_server.kill()
        self.name_server.wait()
        self.machine.close()
