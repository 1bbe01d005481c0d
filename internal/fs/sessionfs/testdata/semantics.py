"""Checks session semantics on two mounts of one volume, a and b in the working directory."""
import ctypes, errno, fcntl, mmap, os, random, shutil, sqlite3, subprocess, sys, unittest
from concurrent.futures import ThreadPoolExecutor

ROUNDS = 100 if os.environ.get("UNUM_TIER") == "torture" else 8
MIB = 1 << 20


def raw(path, mode="rb"):
    return open(path, mode, buffering=0)


def get(path):
    with raw(path) as f:
        return f.read()


def put(path, data, mode="wb"):
    with raw(path, mode) as f:
        f.write(data)


def together(f, args):
    with ThreadPoolExecutor(len(args)) as pool:
        list(pool.map(f, args))


class Semantics(unittest.TestCase):
    def setUp(self):
        self.a, self.b = "a/" + self._testMethodName, "b/" + self._testMethodName
        put(self.a, b"old")

    def sh(self, script, shell="sh"):
        """Runs a process that has none of this one's descriptors."""
        return subprocess.check_output([shell, "-ec", script], env=dict(os.environ, A=self.a, B=self.b))

    def both(self, want):
        self.assertEqual((get(self.a), get(self.b)), (want, want))

    def refused(self, code, f, *args):
        with self.assertRaises(OSError) as e:
            f(*args)
        self.assertEqual(e.exception.errno, code)

    def test_readers_keep_their_versions(self):
        readers = []
        for i, size in enumerate([5000, 10, 70000, 70000, 1, 9000]):
            data = bytes([65 + i]) * size
            put([self.a, self.b][i % 2], data)
            self.assertEqual(os.stat(self.a).st_size, size)
            readers.append((raw(self.a), data))
        os.truncate(self.a, 2)
        self.both(b"FF")
        ino = os.stat(self.b).st_ino
        os.chmod(self.a, 0o640)
        for f, data in readers:
            with f, mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ) as m:
                st = os.fstat(f.fileno())
                self.assertEqual((st.st_size, st.st_ino, st.st_mode & 0o777), (len(data), ino, 0o640))
                self.assertEqual((f.read(), m[:], get(f"/proc/self/fd/{f.fileno()}")), (data,) * 3)
                self.refused(errno.ESTALE, raw, f"/proc/self/fd/{f.fileno()}", "wb")
        self.both(b"FF")

    def test_same_size_and_time(self):
        for data in b"one", b"two":
            with raw(self.a, "wb") as f:
                f.write(data)
                os.utime(f.fileno(), (7, 7))
            self.both(data)
            self.assertEqual(os.stat(self.b).st_mtime, 7)

    def test_close_and_fsync_publish(self):
        with raw(self.a, "wb") as f:
            f.write(b"first")
            self.assertEqual(self.sh("cat $A $B; stat -c %s $A"), b"oldold3\n")
            self.assertEqual(get(self.a), b"first")
            os.fsync(f)
            f.write(b" second")
            self.assertEqual(self.sh("cat $A $B"), b"firstfirst")
            mtime = os.fstat(f.fileno()).st_mtime_ns
        self.assertEqual(os.stat(self.b).st_mtime_ns, mtime)
        self.both(b"first second")
        fd = os.open(self.a, os.O_WRONLY | os.O_TRUNC | os.O_DSYNC)
        os.write(fd, b"sync")
        self.assertEqual(get(self.b), b"sync")
        os.close(fd)

    def test_new_file_is_shared_on_its_node(self):
        os.unlink(self.a)
        with raw(self.a, "x+b") as f:
            f.write(b"mine")
            self.assertEqual(self.sh("cat $A $B; printf yours >$A"), b"mine")
            self.assertEqual(os.pread(f.fileno(), 9, 0), b"yours")

    def test_last_close_wins(self):
        for other in "$A", "$B":
            put(self.a, b"x" * 2 * MIB)
            with raw(self.a, "r+b") as f:
                f.write(b"y")
                self.sh(f"yes | head -c 2M >{other}")
            self.both(b"y" + b"x" * (2 * MIB - 1))

    def test_redirections(self):
        for shell in "sh", "bash":
            put(self.a, b"old")
            self.sh("{ cat $B; /bin/echo -n 1; cat $B; printf 2 >>/dev/stdout; } >$A", shell)
            self.both(b"old1old2")
            self.assertEqual(self.sh("cat $B >$A; cat $B; : >$A; cat $B", shell), b"old1old2")

    def test_idle_child_does_not_delay_close(self):
        with raw(self.a, "wb") as f:
            child = subprocess.Popen("cat", stdin=subprocess.PIPE, pass_fds=[f.fileno()])
            f.write(b"new")
        with child:
            self.assertEqual(get(self.b), b"new")

    def test_appends_on_one_node(self):
        with raw(self.a, "ab") as f:
            self.sh("chmod 600 $B; printf 1 >>$A")
            f.write(b"2")
        self.both(b"old12")
        together(self.sh, [f"for i in $(seq {ROUNDS}); do printf x >>$A; read x <$A || :; done"] * 3)
        self.both(b"old12" + b"x" * 3 * ROUNDS)

    def test_mapping(self):
        with raw(self.a, "r+b") as f:
            m = mmap.mmap(f.fileno(), 0)
        m[:] = b"one"
        m.flush()
        m[:] = b"two"
        self.assertEqual(get(self.b), b"one")
        os.closerange(3, 20)  # Python's own duplicate
        m[:] = b"end"
        m.close()
        self.both(b"end")

    def test_mapping_without_a_descriptor_keeps_its_version(self):
        libc = ctypes.CDLL(None)  # Python's mmap keeps a descriptor, unlike the dynamic linker
        libc.mmap.restype = ctypes.c_void_p
        with raw(self.a) as f:
            at = libc.mmap(None, 3, mmap.PROT_READ, mmap.MAP_PRIVATE, f.fileno(), ctypes.c_long(0))
        self.addCleanup(libc.munmap, ctypes.c_void_p(at), 3)
        self.sh("printf new 1<>$A")
        self.both(b"new")
        self.assertEqual(ctypes.string_at(at, 3), b"old")

    def test_descriptor_of_another_version_does_not_delay_close(self):
        with raw(self.a, "r+b"):
            put(self.b, b"other")
            self.test_idle_child_does_not_delay_close()

    def test_exec(self):
        shutil.copy("/bin/cat", self.a)
        with subprocess.Popen(self.b, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as p:
            shutil.copy("/bin/echo", self.a)
            self.assertEqual(self.sh("$A a; $B b"), b"a\nb\n")
            self.assertEqual(p.communicate(b"cat")[0], b"cat")

    def test_names_change_while_open(self):
        os.link(self.a, self.a + "2")
        with raw(self.a + "2", "wb") as f:
            f.write(b"new")
            os.rename(self.b + "2", self.b + "3")
        self.both(b"new")
        with raw(self.a + "tmp", "wb") as f:
            f.write(b"renamed")
            os.rename(self.a + "tmp", self.a)
            self.both(b"renamed")
        with raw(self.a) as r, raw(self.a, "r+b") as w:
            os.unlink(self.b)
            w.write(b"R")
            os.fsync(w)
            self.assertEqual((r.read(), os.pread(w.fileno(), 9, 0), os.fstat(r.fileno()).st_nlink), (b"renamed", b"Renamed", 0))
        with raw(os.open("a", os.O_TMPFILE | os.O_WRONLY), "wb") as f:
            f.write(b"linked")
            os.link(f"/proc/self/fd/{f.fileno()}", self.a, src_dir_fd=0)
            self.both(b"linked")

    def test_locked_counter(self):
        put(self.a, b"0")
        for lock in "flock", "lockf":
            count = f"""import fcntl, os, sys
fd = os.open(sys.argv[1], os.O_RDWR)
for _ in range({ROUNDS}):
    fcntl.{lock}(fd, fcntl.LOCK_EX)
    os.pwrite(fd, b"%d" % (int(os.pread(fd, 9, 0)) + 1), 0)
    fcntl.{lock}(fd, fcntl.LOCK_UN)"""
            together(lambda p: subprocess.check_call([sys.executable, "-Sc", count, p]), [self.a, self.a, self.b])
        together(lambda p: self.sh(f"for i in $(seq {ROUNDS}); do flock {p} sh -c 'read n <{p}; printf $((n+1)) >{p}'; done"), [self.a, self.a, self.b])
        self.both(b"%d" % (9 * ROUNDS))

    def test_lock_brings_the_latest_version(self):
        with raw(self.a, "a+b") as f:
            self.assertEqual(os.pread(f.fileno(), 9, 0), b"old")
            put(self.b, b"longer")
            fcntl.lockf(f, fcntl.LOCK_EX)
            f.write(b"!")
            os.close(os.dup(f.fileno()))  # releases the lock
            self.both(b"longer!")

    def test_locks_that_would_mislead(self):
        with raw(self.a) as r, raw(self.a, "r+b") as w:
            self.refused(errno.EIO, fcntl.lockf, w, fcntl.LOCK_EX, 1)
            w.write(b"x")
            put(self.b, b"new")
            for f in r, w:
                self.refused(errno.EIO, fcntl.flock, f, fcntl.LOCK_EX)
            self.sh("flock -n $B true")
        sqlite3.connect("db").executescript("create table t(x); insert into t values (7)").connection.close()
        shutil.move("db", self.a)
        db = sqlite3.connect(self.b)
        self.assertRaises(sqlite3.OperationalError, db.executescript, "delete from t")
        self.assertEqual(db.execute("select x from t").fetchall(), [(7,)])
        db.close()

    def test_set_id_bits_belong_to_a_version(self):
        with raw(self.b) as old:
            put(self.a, b"new")
            os.chmod(self.a, 0o4755)
            self.assertEqual((os.fstat(old.fileno()).st_mode, os.stat(self.b).st_mode), (0o100755, 0o104755))
        os.chmod(self.a, 0o755)
        with raw(self.a, "wb") as f:
            subprocess.check_call(["echo", "a user's"], stdout=f, user=1000)
            os.chmod(self.b, 0o4755)
        self.assertEqual(os.stat(self.b).st_mode, 0o100755)

    def test_setting_changes_while_open(self):
        with raw(self.b) as kept:
            with raw(self.a, "wb") as f:
                put("unix", b"")
                f.write(b"draft")
                self.assertEqual((get(self.a), get(self.b)), (b"draft", b"old"))
            self.both(b"draft")
            with raw(self.a, "wb") as f, raw(self.b) as live:
                f.write(b"unix")
                self.both(b"unix")
                os.unlink("unix")
                with raw(self.b) as later:
                    f.write(b"!")
                    self.assertEqual((kept.read(), live.read(), later.read()), (b"old", b"unix!", b"unix"))
                    self.both(b"unix!")

    def test_too_large(self):
        with raw(self.a, "r+b") as f:
            self.refused(errno.EFBIG, os.pwrite, f.fileno(), b"x", 15 << 30)
        self.both(b"old")

    def test_no_reader_sees_a_mixture(self):
        put(self.a, b"\1" * 999)
        work = f"""import os, random, sys
for _ in range({ROUNDS} * 2):
    n = random.randrange(1, 99)
    with open(sys.argv[1], "wb", buffering=0) as f:
        for _ in range(3):
            f.write(bytes([n]) * n * 333)
    for _ in range(3):
        with open(sys.argv[1], "rb") as f:
            b = f.read()
            assert b and b == b[:1] * b[0] * 999 and os.fstat(f.fileno()).st_size == len(b), (len(b), set(b))"""
        together(lambda p: subprocess.check_call([sys.executable, "-Sc", work, p]), [self.a, self.a, self.a, self.b])

    def test_random_changes_match_a_local_file(self):
        r = random.Random(1)
        put("model", b"old")
        for i in range(2 * ROUNDS):
            with raw(r.choice([self.a, self.b]), "r+b") as f, raw("model", "r+b") as model:
                for _ in range(4):
                    off, n, kind = max(0, r.randrange(3) * MIB + r.choice([-9, 0, 9, 5000])), r.choice([1, 20, 70000]), r.randrange(6)
                    for fd in f.fileno(), model.fileno():
                        if kind < 2:
                            os.pwrite(fd, bytes([kind * (1 + i % 255)]) * n, off)
                        elif kind == 2:
                            os.ftruncate(fd, off)
                        elif kind == 3:
                            os.posix_fallocate(fd, off, n)
                        elif kind == 4:
                            subprocess.check_call(["fallocate", "-p", f"-o{off}", f"-l{n * 20}", "/dev/stdin"], stdin=fd)
                        else:
                            os.fsync(fd)
            self.sh("cmp model $A; cmp model $B; touch ?.cache/*.data")  # the next use verifies the checksums


unittest.main()
