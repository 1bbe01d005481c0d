# Opens /dev/tty after a move, on a pseudo-terminal of its own: as the session leader or, with "True", as its child.
import os, pty, sys, time


def follow(pid):
    if pid:
        os._exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))


follow(pty.fork()[0])
if sys.argv[1] == "True":
    follow(os.fork())
open("ready", "w").close()
while not os.path.exists("stop"):
    time.sleep(0.1)
os.open("/dev/tty", os.O_RDWR)
