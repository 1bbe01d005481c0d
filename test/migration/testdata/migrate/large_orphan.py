# Shares 48 MiB with an orphan, by fork. Both check that memory at the end.
import os, time, zlib

data = os.urandom(48 << 20)
want = zlib.crc32(data)
r, w = os.pipe()
if os.fork() == 0:
    if os.fork() == 0:
        while not os.path.exists("stop"):
            time.sleep(0.1)
        os.write(w, f"orphan {zlib.crc32(data) == want}".encode())
    os._exit(0)
os.wait()
os.close(w)
open("ready", "w").close()
print(os.read(r, 100).decode())
print("program", zlib.crc32(data) == want)
