# ptys.py COUNT: opens so many pseudo-terminals and keeps the first and the last, with a shell on each. Ends when
# there is a file "stop", and checks that the terminals kept their names, settings and unread input and output.
import os, select, pty, sys, termios, time

pairs = [pty.openpty() for _ in range(int(sys.argv[1]))]
full, full_slave = pty.openpty()
closed, closed_slave = pty.openpty()
for master, slave in pairs[1:-1]:
    os.close(master)
    os.close(slave)
kept = []
for master, slave in pairs[0], pairs[-1]:
    settings = termios.tcgetattr(slave)
    settings[3] &= ~termios.ECHO
    termios.tcsetattr(slave, termios.TCSANOW, settings)
    os.fchmod(slave, 0o600)
    pid = os.fork()
    if pid == 0:
        os.close(pairs[0][0])
        os.close(pairs[-1][0])
        os.close(closed_slave)
        os.login_tty(slave)
        os.execlp("sh", "sh", "-c", "exec 3<>/dev/tty; echo before; (read word <&3; echo $word $(tty) >&3); echo end > /dev/tty")
    kept.append((master, slave, pid, os.ttyname(slave)))

# One terminal with as much output as it takes, a complete line of input and half a line; one whose slave is closed.
os.write(full, b"line\nhal")
echo = b""
while echo != b"line\r\nhal":
    echo += os.read(full, 100)
os.set_blocking(full_slave, False)
written = b""
while select.select([], [full_slave], [], 0.5)[1]:
    line = b"%079d\n" % len(written)
    try:
        written += line[: os.write(full_slave, line)]
    except BlockingIOError:
        break
os.write(closed_slave, b"last words\n")
os.close(closed_slave)

open("ready", "w").close()
while not os.path.exists("stop"):
    time.sleep(0.1)
for master, slave, pid, name in kept:
    assert os.path.samestat(os.stat(name), os.fstat(slave)), name
    os.write(master, b"after\n")
    assert os.waitpid(pid, 0)[1] == 0
    want, got = f"before\r\nafter {name}\r\nend\r\n".encode(), b""
    while got.count(b"\n") < 3:
        got += os.read(master, 100)
    assert got == want, got
want, got = written.replace(b"\n", b"\r\n"), b""
while select.select([full], [], [], 0)[0]:
    got += os.read(full, 1 << 16)
assert got == want, (len(got), len(want))
os.set_blocking(full_slave, True)
os.write(full, b"f\n")
assert (os.read(full_slave, 100), os.read(full_slave, 100)) == (b"line\n", b"half\n")
assert os.read(closed, 100) == b"last words\r\n"
poll = select.poll()
poll.register(closed)
assert poll.poll(0)[0][1] & select.POLLHUP
print("terminals kept")
sys.exit(7)
