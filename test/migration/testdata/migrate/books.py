# books.py [STEPS]: changes its files in each way that there is, step by step, and fails if they are not as it has left
# them. Ends when there is a file "stop", or after so many steps: files and output follow from their number alone.
import fcntl, hashlib, itertools, mmap, os, sys, tempfile, time

steps = int(sys.argv[1]) if len(sys.argv) > 1 else 0
# With PLAIN set it uses no lock and no shared mapping, so it may resume by itself on a node with another device number.
plain = "PLAIN" in os.environ
lock = open("lock", "w")
if not plain:
    fcntl.flock(lock, fcntl.LOCK_EX)
log = open("log", "a", buffering=1)
table = open("table", "w+b", buffering=0)
table.truncate(1 << 20)
with open("count", "w+b") as f:
    f.truncate(8)
    count = bytearray(8) if plain else mmap.mmap(f.fileno(), 8)
nameless = tempfile.TemporaryFile(dir=".", buffering=0)
chain = b""
for n in itertools.count(1):
    assert int.from_bytes(count, "big") == n - 1 == os.fstat(nameless.fileno()).st_size
    assert n == 1 or open("state", "rb").read() == chain
    count[:] = n.to_bytes(8, "big")
    if plain:
        with open("count", "r+b") as f:
            f.write(count)
    nameless.write(b"x")
    at = n * 104729 % (1 << 20)
    chain = hashlib.sha256(chain + os.pread(table.fileno(), 1 << 16, at & ~0xFFFF)).hexdigest().encode()
    os.pwrite(table.fileno(), chain, at)
    with open("state.new", "xb") as f:
        f.write(chain)
    os.rename("state.new", "state")
    os.mkdir(f"part-{n}")
    with open(f"part-{n}/is", "xb") as f:
        f.write(chain)
    if n > 3:
        os.remove(f"part-{n - 3}/is")
        os.rmdir(f"part-{n - 3}")
    print(n, chain.decode(), file=log)
    print(n, chain.decode()[:8], flush=True)
    if n == 1:
        open("ready", "w").close()
    if n == steps or os.path.exists("stop"):
        break
    if not steps:
        time.sleep(0.2)
