"""peer.py ADDRESS PORT: keeps one connection to the Linux guest (report.h) busy, and fails if it breaks.
For each line of input it waits for newly synced blocks, and prints the guest's answer and the longest gap in ms."""
import select, socket, sys, time

def ask():
    global gap, last
    time.sleep(0.005)
    conn.send(b"?")
    found, synced, errors = map(int, lines.readline().split())
    gap, last = max(gap, time.monotonic() - last), time.monotonic()
    return found, synced, errors

gap, last = 0, time.monotonic()
while True:
    try:
        conn = socket.create_connection((sys.argv[1], int(sys.argv[2])), 2)
        lines = conn.makefile()
        ask()
        break
    except (OSError, ValueError):  # it is still booting
        if time.monotonic() - last > 170:
            raise
        time.sleep(0.5)
conn.settimeout(60)
while True:
    synced = ask()[1]
    if select.select([sys.stdin], [], [], 0)[0]:
        if not sys.stdin.readline():
            break
        while (answer := ask())[1] < synced + 10:
            if answer[2]:
                break
        print(*answer, round(gap * 1000), flush=True)
        gap = 0
