"""latency.py watch|write DIR ROUNDS: measures the time from close to IN_CLOSE_WRITE. Both must share a clock."""
import os
import statistics
import subprocess
import sys
import time

role, top, rounds = sys.argv[1], sys.argv[2], int(sys.argv[3])
if role == "write":
    while not os.path.exists(f"{top}.ready"):
        time.sleep(0.05)
    time.sleep(2)  # the daemon finds the watch
    for i in range(rounds):
        with open(f"{top}/{i}", "w", buffering=1) as f:
            f.write(f"{time.monotonic()}\n")
        time.sleep(0.3)
else:
    with subprocess.Popen(["inotifywait", "-m", "-e", "close_write", "--format", "%f", top],
                          stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as p:
        assert p.stdout and p.stderr
        while (line := p.stderr.readline()) and "established" not in line:
            pass
        os.mkdir(f"{top}.ready")
        heard = {p.stdout.readline().strip(): time.monotonic() for _ in range(rounds)}
        p.terminate()
    delays = []
    for name, at in heard.items():
        with open(f"{top}/{name}") as f:
            delays.append(1000 * (at - float(f.read())))
    print(f"{statistics.median(delays):8.2f} ms ({min(delays):.2f} to {max(delays):.2f})")
