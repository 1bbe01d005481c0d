"""Both ends of a TCP connection to a job that moves.

peer.py serve
peer.py measure UNUM JOB ADDRESS MOVES
"""
import json
import socket
import statistics
import subprocess
import sys
import threading
import time

PORT, INTERVAL = 7000, 0.005


def serve() -> None:
    listener = socket.create_server(("", PORT))
    print("ready", flush=True)
    conn, _ = listener.accept()
    conn.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while data := conn.recv(65536):
        conn.sendall(data)


def measure(unum: str, job: str, address: str, moves: str) -> None:
    conn = socket.create_connection((address, PORT))
    conn.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    answers: list[float] = []

    def send() -> None:  # at a fixed rate, whether or not answers come
        began = time.monotonic()
        for n in range(sys.maxsize):
            time.sleep(max(0, began + n * INTERVAL - time.monotonic()))
            conn.sendall(b"%d\n" % n)

    def receive() -> None:
        for n, line in enumerate(conn.makefile()):
            assert int(line) == n, "the stream is damaged"
            answers.append(time.monotonic())

    def flow() -> None:
        enough, limit = len(answers) + 200, time.monotonic() + 60
        while len(answers) < enough:
            assert time.monotonic() < limit, "the connection is lost"
            time.sleep(0.05)

    for work in send, receive:
        threading.Thread(target=work, daemon=True).start()
    flow()
    gaps, freezes = [], []
    for i in range(int(moves)):
        first = len(answers) - 1
        moved = subprocess.check_output([unum, "migrate", "--json", job, ("n3", "n2")[i % 2]])
        flow()
        times = answers[first:]
        gaps.append(1000 * max(b - a for a, b in zip(times, times[1:])))
        freezes.append(json.loads(moved)["freeze_ms"])
        print(f"move {i + 1}: gap {gaps[-1]:.0f} ms, freeze {freezes[-1]:.0f} ms", file=sys.stderr)
    for name, ms in ("gap between answers", gaps), ("freeze", freezes):
        print(f"{name}: median {statistics.median(ms):.0f} ms, {min(ms):.0f} to {max(ms):.0f} ms in {moves} moves")


if sys.argv[1] == "serve":
    serve()
else:
    measure(*sys.argv[2:])
