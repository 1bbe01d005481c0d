# Tells whether anything has opened a new temporary directory.
import ctypes, os, select, tempfile, time

IN_OPEN = 0x20
libc = ctypes.CDLL(None)
path = tempfile.mkdtemp()
fd = libc.inotify_init()
assert libc.inotify_add_watch(fd, path.encode(), IN_OPEN) > 0
open("ready", "w").close()
while not os.path.exists("stop"):
    time.sleep(0.1)
print("opened" if select.select([fd], [], [], 0)[0] else "quiet")
os.rmdir(path)
