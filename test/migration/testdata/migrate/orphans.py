# Leaves orphans of each kind, which share a pipe and memory with it. Ends when there is a file "stop", and checks that
# they still work, that their IDs are unchanged, and that none has become its child.
import ctypes, mmap, os, signal, sys, threading, time, zlib

PR_SET_PDEATHSIG = 1
stop_r, stop_w = os.pipe()
said_r, said_w = os.pipe()
shared = mmap.mmap(-1, 8)
ballast = os.urandom(12 << 20)  # enough that the dump treats it as memory shared by fork


def ids():
    return os.getpid(), os.getppid(), os.getpgid(0), os.getsid(0), zlib.crc32(ballast)


def orphan(slot, in_parent, in_orphan):
    parent = os.fork()
    if parent:
        os.waitpid(parent, 0)
        os.read(said_r, 1)
        return
    in_parent()
    if os.fork():
        os._exit(0)
    os.close(stop_w)
    while os.getppid() != 1:
        time.sleep(0.01)
    in_orphan()
    before, waiter = ids(), threading.Thread(target=os.read, args=(stop_r, 1))
    waiter.start()
    os.write(said_w, b".")
    waiter.join()
    shared[slot] = ids() == before
    os._exit(0)


def nothing():
    pass


kinds = {
    "background": (nothing, nothing),
    "own session": (nothing, os.setsid),
    "double fork": (os.setsid, nothing),
    "group without leader": (os.setpgrp, nothing),
    "death signal": (nothing, lambda: ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)),
}
for slot, steps in enumerate(kinds.values()):
    orphan(slot, *steps)
os.close(said_w)
before, children = ids(), []
signal.signal(signal.SIGCHLD, lambda *_: children.append("signal"))
open("ready", "w").close()
while not os.path.exists("stop"):
    time.sleep(0.1)
os.close(stop_w)
os.read(said_r, 1)  # until all have exited
try:
    children.append(os.wait())
except ChildProcessError:
    pass
print("changed:", [kind for slot, kind in enumerate(kinds) if not shared[slot]], ids() != before, children)
sys.exit(7)
