"""Runs inside the node for bench/session/run. Each task returns how much it has done; opens are included."""
import os, random, statistics, sys, time
from collections.abc import Callable

DIRS = ["/var/lib/unum/ext4", "/unum/session", "/unum/unix"]
SIZE = os.stat(DIRS[0] + "/large").st_size
OFFSETS = [random.randrange(SIZE // 4096) * 4096 for _ in range(50000)]
BUFFER = bytearray(1 << 20)


def sequential(d: str) -> float:
    with open(d + "/large", "rb", buffering=0) as f:
        assert sum(iter(lambda: f.readinto(BUFFER) or 0, 0)) == SIZE
    return SIZE / 1e6


def scattered(d: str) -> float:
    with open(d + "/large", "rb", buffering=0) as f:
        return sum(len(os.pread(f.fileno(), 4096, off)) for off in OFFSETS) / 4096


def save(d: str) -> float:
    for i in range(20):
        with open(f"{d}/{i}", "wb") as f:
            f.write(os.urandom(1024))
    return 20


def load(d: str) -> float:
    for i in range(500):
        with open(f"{d}/{i % 20}", "rb", buffering=0) as f:
            assert len(f.read()) == 1024
    return 500


def rate(task: Callable[[str], float], d: str) -> float:
    start = time.perf_counter()
    return task(d) / (time.perf_counter() - start)


print("|Median|ext4|Session volume|Unix volume|Session / ext4|\n|---|---|---|---|---|")
for name, task in [("Read a cached large file, MB/s", sequential), ("Random 4 KiB reads of it per second", scattered),
                   ("1 KiB files rewritten per second", save), ("1 KiB files read per second", load)]:
    rounds = [[rate(task, d) for d in DIRS] for _ in range(1 + int(sys.argv[1]))][1:]
    ext4, session, unix = (statistics.median(r[i] for r in rounds) for i in range(3))
    print(f"|{name}|{ext4:,.0f}|{session:,.0f}|{unix:,.0f}|{session / ext4:.2f}|", flush=True)
