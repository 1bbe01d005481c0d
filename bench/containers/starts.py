"""Measures the start of containers in a node. The working directory has their files in rootfs."""

import hashlib
import http.server
import json
import pathlib
import statistics
import subprocess
import sys
import threading
import time

UNUM, ROUNDS = sys.argv[1], int(sys.argv[2])
OCI = "application/vnd.oci.image."
SHELL, CLOCK = ["/bin/busybox", "sh", "-c"], "/usr/bin/date +%s%N"
blobs: dict[str, bytes] = {}


def run(*argv: str) -> bytes:
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True)
    if done.returncode != 0:
        sys.exit(f"{' '.join(argv)}: {done.stderr.decode()}")
    return done.stdout


def add(kind: str, body: bytes) -> dict[str, object]:
    digest = "sha256:" + hashlib.sha256(body).hexdigest()
    blobs[digest] = body
    return {"mediaType": OCI + kind, "digest": digest, "size": len(body)}


class Registry(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = blobs.get(self.path.split("/")[-1], b"")
        self.send_response_only(200)
        self.send_header("Content-Type", OCI + "manifest.v1+json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


def serve_image() -> str:
    layer = add("layer.v1.tar", run("tar", "-C", "rootfs", "-c", "."))
    config = {"os": "linux", "architecture": run("dpkg", "--print-architecture").decode().strip(),
              "config": {"Cmd": SHELL + [CLOCK + "; exec /bin/busybox sleep 999"], "StopSignal": "SIGKILL"},
              "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
    blobs["latest"] = json.dumps({"schemaVersion": 2, "mediaType": OCI + "manifest.v1+json", "layers": [layer],
                                  "config": add("config.v1+json", json.dumps(config).encode())}).encode()
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Registry)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_port}/bench"


def make_bundle() -> None:
    run("runc", "spec")
    path = pathlib.Path("config.json")
    config = json.loads(path.read_text())
    config["process"].update(terminal=False, args=SHELL + [CLOCK])
    path.write_text(json.dumps(config))


def bare() -> float:
    began = time.time_ns()
    return (int(run("runc", "--root", "state", "run", "bench")) - began) / 1e6


def service(name: str) -> float:
    began = time.time_ns()
    run(UNUM, "service", "scale", name, "1")
    started = int(run(UNUM, "service", "logs", name).split()[-1])
    run(UNUM, "service", "scale", name, "0")
    assert started > began
    return (started - began) / 1e6


def main() -> None:
    create = [UNUM, "service", "create", "--replicas", "0", "--confine", "--image", serve_image()]
    run(*create, "plain")
    run(*create, "private", "--port", "5300:53/udp")
    make_bundle()
    rounds = [(bare(), service("plain"), service("private")) for _ in range(1 + ROUNDS)][1:]
    for title, times in zip(["runc run", "service scale, node's network", "service scale, private network"], zip(*rounds)):
        print(f"{title:32} median {statistics.median(times):5.0f} ms, from {min(times):.0f} to {max(times):.0f}")


main()
