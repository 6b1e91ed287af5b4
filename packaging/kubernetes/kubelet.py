#!/usr/bin/env python3
"""Stands in for the kubelets, the volume provisioner and the DNS of six machines in three zones: kubelet.py DIRECTORY

Each pod runs as a process with a network and mounts of its own, at a new address. While the file DIRECTORY/down/POD
exists, that pod does not run. test.sh starts this, with the API server at the port of `kubectl proxy`.
"""

import base64
import contextlib
import itertools
import json
import os
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from http.client import HTTPException
from pathlib import Path
from typing import Any

WORK = Path(sys.argv[1])
CORE = "/api/v1/namespaces/default"
ADDRESSES = itertools.count(10)
LOOK = 0.25


def api(path: str, method: str = "GET", body: Any = None) -> Any:
    """Asks the API server."""
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:8001{path}", data, {"Content-Type": kind}, method=method)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return json.load(answer)


def secret(name: str) -> dict[str, bytes]:
    """Reads a Secret."""
    return {key: base64.b64decode(value) for key, value in api(f"{CORE}/secrets/{name}")["data"].items()}


class Pod(threading.Thread):
    """One pod, from its start to its deletion."""

    def __init__(self, pod: Any) -> None:
        super().__init__(daemon=True)
        self.pod, self.container, self.is_gone = pod, pod["spec"]["containers"][0], False
        self.name, self.number = pod["metadata"]["name"], next(ADDRESSES)
        self.path, self.ip = f"{CORE}/pods/{self.name}", f"10.0.0.{self.number}"
        self.holder = subprocess.Popen(["unshare", "--net", "--mount", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        self.enter = ["nsenter", "--target", str(self.holder.pid), "--net", "--mount"]
        self.was_ready: bool | None = None

    def volume(self, name: str) -> Path:
        """Returns the directory with a volume's files."""
        volume = next(one for one in self.pod["spec"]["volumes"] if one["name"] == name)
        folder, files = WORK / "volumes" / f"{self.number}-{name}", {}
        if claim := volume.get("persistentVolumeClaim"):
            folder = WORK / "volumes" / api(f"{CORE}/persistentvolumeclaims/{claim['claimName']}")["spec"]["volumeName"]
        elif source := volume.get("secret"):
            files = {item["path"]: secret(source["secretName"])[item["key"]] for item in source["items"]}
        elif "emptyDir" not in volume:
            bound = {"kind": "Pod", "apiVersion": "v1", "name": self.name, "uid": self.pod["metadata"]["uid"]}
            account = f"{CORE}/serviceaccounts/{self.pod['spec']['serviceAccountName']}/token"
            token = api(account, "POST", {"spec": {"boundObjectRef": bound}})["status"]["token"]
            files = {"token": token.encode(), "ca.crt": api(f"{CORE}/configmaps/kube-root-ca.crt")["data"]["ca.crt"].encode()}
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, self.pod["spec"]["securityContext"]["fsGroup"])
        folder.chmod(0o770)
        for file, content in files.items():
            (folder / file).write_bytes(content)
        return folder

    def prepare(self) -> None:
        """Gives the pod its network and its volumes."""
        assert self.holder.stdout and self.holder.stdout.readline()
        port = f"pod{self.number}"
        plug = f"ip link add {port} type veth peer name eth0 netns {self.holder.pid}; ip link set {port} master switch up"
        subprocess.run(["sh", "-ec", plug], check=True)
        steps = [f"ip link set lo up; ip link set eth0 up; ip addr add {self.ip}/24 dev eth0"]
        steps += [f"mount --bind {WORK}/etc /etc; mount -t tmpfs tmpfs /var/lib; mount -t tmpfs tmpfs /run"]
        for mount in self.container["volumeMounts"]:
            mode, path = "ro" if mount.get("readOnly") else "rw", mount["mountPath"]
            steps.append(f"mkdir -p {path}; mount --bind -o {mode} {self.volume(mount['name'])} {path}")
        subprocess.run([*self.enter, "sh", "-ec", "\n".join(steps)], check=True)

    def execute(self, command: list[str]) -> "subprocess.Popen[bytes]":
        """Starts a command as the container would."""
        variables = {"PATH": os.environ["PATH"], "KUBERNETES_SERVICE_HOST": "10.0.0.1", "KUBERNETES_SERVICE_PORT": "6443"}
        for variable in self.container["env"]:
            value, source = variable.get("value", ""), variable.get("valueFrom", {})
            if field := source.get("fieldRef"):
                part, key = field["fieldPath"].split(".")
                value = self.ip if key == "podIPs" else self.pod[part][key]
            elif entry := source.get("secretKeyRef"):
                value = secret(entry["name"]).get(entry["key"], b"").decode()
            variables[variable["name"]] = value
        context = self.pod["spec"]["securityContext"]
        user = ["--setuid", str(context["runAsUser"]), "--setgid", str(context["runAsGroup"])]
        with (WORK / f"{self.name}.log").open("a") as log:
            return subprocess.Popen([*self.enter, *user, *command], env=variables, stdout=log, stderr=log)

    def probe(self) -> None:
        """Runs the readiness probe, and reports a change."""
        probe, context = self.container["readinessProbe"], ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        get, is_ready = probe["httpGet"], False
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
        url = f"{get['scheme'].lower()}://{self.ip}:{port}{get['path']}"
        with contextlib.suppress(OSError, HTTPException), urllib.request.urlopen(url, timeout=probe["timeoutSeconds"], context=context):
            is_ready = True
        if is_ready != self.was_ready:
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
            status = {"phase": "Running", "podIP": self.ip, "podIPs": [{"ip": self.ip}], "conditions": [ready]}
            with contextlib.suppress(urllib.error.HTTPError):
                api(f"{self.path}/status", "PATCH", {"metadata": {"uid": self.pod["metadata"]["uid"]}, "status": status})
            self.was_ready = is_ready

    def run(self) -> None:
        """Keeps the container running. After the pod's deletion, it runs the hook and then sends SIGTERM."""
        self.prepare()
        main, hook = None, None
        for turn in itertools.count():
            is_down, is_deleted = (WORK / "down" / self.name).exists(), "deletionTimestamp" in self.pod["metadata"]
            if main and (is_down or self.is_gone):
                main.kill()
                main.wait()
            if main is None or main.poll() is not None:
                if is_deleted or self.is_gone:
                    break
                main = None if is_down else self.execute(self.container["command"])
            elif is_deleted:
                hook = hook or self.execute(self.container["lifecycle"]["preStop"]["exec"]["command"])
                if hook.poll() is not None:
                    main.terminate()
                    main.wait()
            if turn % 4 == 0:
                self.probe()
            time.sleep(LOOK)
        for process in filter(None, [hook, self.holder]):
            process.kill()
            process.wait()
        with contextlib.suppress(urllib.error.HTTPError):
            api(self.path, "DELETE", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.pod["metadata"]["uid"]}})


def add_machines() -> None:
    """Registers the machines."""
    for number, zone in enumerate("abcabc"):
        name, room = f"machine-{number}", {"cpu": "4", "memory": "8Gi", "pods": "10"}
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        status = {"capacity": room, "allocatable": room, "conditions": [{"type": "Ready", "status": "True"}]}
        api("/api/v1/nodes", "POST", {"metadata": {"name": name, "labels": labels}, "status": status})


def provide_volumes(provided: set[str]) -> None:
    """Gives each new claim an empty volume."""
    for claim in api(f"{CORE}/persistentvolumeclaims")["items"]:
        if (uid := claim["metadata"]["uid"]) not in provided:
            provided.add(uid)
            owner = {"namespace": "default", "name": claim["metadata"]["name"], "uid": uid}
            spec = {"capacity": claim["spec"]["resources"]["requests"], "accessModes": claim["spec"]["accessModes"], "claimRef": owner}
            api("/api/v1/persistentvolumes", "POST", {"metadata": {"name": uid}, "spec": spec | {"hostPath": {"path": "/unused"}}})


def publish_names() -> None:
    """Writes the names that the cluster's DNS would have. That of a Service stands for its ready pods."""
    lines = ["127.0.0.1 localhost"]
    for piece in api("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices")["items"]:
        service = f"{piece['metadata']['labels']['kubernetes.io/service-name']}.default.svc"
        serving = [one for one in piece.get("endpoints") or [] if one["conditions"].get("serving") or one["conditions"].get("ready")]
        # Like kube-proxy, use terminating pods if there are no others.
        for endpoint in [one for one in serving if one["conditions"].get("ready")] or serving:
            name = f"{endpoint['hostname']}.{service}" if "hostname" in endpoint else service
            lines.append(f"{endpoint['addresses'][0]} {name}")
    (WORK / "etc/hosts.new").write_text("\n".join(lines) + "\n")
    (WORK / "etc/hosts.new").replace(WORK / "etc/hosts")


def main() -> None:
    """Follows the API server until it is killed."""
    add_machines()
    pods: dict[str, Pod] = {}
    provided: set[str] = set()
    while True:
        provide_volumes(provided)
        now = {pod["metadata"]["uid"]: pod for pod in api(f"{CORE}/pods")["items"] if "nodeName" in pod["spec"]}
        gone = [pods.pop(uid) for uid in list(pods) if uid not in now]
        for pod in gone:
            pod.is_gone = True
        for pod in gone:
            pod.join()
        for uid, state in now.items():
            if uid not in pods:
                pods[uid] = Pod(state)
                pods[uid].start()
            pods[uid].pod = state
        publish_names()
        time.sleep(2 * LOOK)


if __name__ == "__main__":
    main()
