"""Repeats a stat, and prints the number of calls, the FUSE requests and the seconds."""
import os
import sys
import time
import urllib.request

CALLS = 20000


def requests() -> int:
    with urllib.request.urlopen("http://127.0.0.1:7401/metrics") as reply:
        return next(int(float(line.split()[1])) for line in reply if line.startswith(b"unum_fusefs_requests_total "))


before, began = requests(), time.monotonic()
for _ in range(CALLS):
    os.stat(sys.argv[1])
took = time.monotonic() - began
print(CALLS, requests() - before, took)
