"""Makes random changes under inotifywait -r, so that two file systems can be compared.

  compare.py watch DIR ACKS                     prints the events in DIR, without repeats
  compare.py change DIR ACKS SEED STEPS [fresh] makes the changes; it may run on another node

ACKS is an unwatched directory that both can reach. With fresh, a burst of changes reuses no name: before Linux 6.18,
a name that the watcher has looked up too early gets only IN_ATTRIB.

When a directory with subdirectories moves, inotifywait keeps some of their old paths, on any file system. Events therefore
name only their own directory, whose name is unique, and no directory is created in, or moved into or out of, such a tree.
"""
import os
import random
import subprocess
import sys
import time

EVENTS = "create,delete,modify,attrib,close_write,move,delete_self,move_self"


def wait_for(path: str) -> None:
    deadline = time.monotonic() + 120
    while not os.path.exists(path):
        if time.monotonic() > deadline:
            sys.exit(f"the watcher has not made {path}")
        time.sleep(0.01)


def watch(top: str, acks: str) -> None:
    command = ["inotifywait", "-m", "-r", "-e", EVENTS, "--format", "%e %w%f", "."]
    with subprocess.Popen(["timeout", "900", *command], cwd=top, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as p:
        assert p.stdout and p.stderr
        while (line := p.stderr.readline()) and "established" not in line:
            pass
        os.mkdir(f"{acks}/ready")
        last = ""
        modified: set[str] = set()  # Unum may merge a file's MODIFY events until an event of another kind
        for line in p.stdout:
            kind, path = line.split(" ", 1)
            line = f"{kind} {'/'.join(path.split('/')[-2:])}"
            if line != last and line not in modified:
                print(line, end="", flush=True)
            modified = modified | {line} if line.startswith("MODIFY ") else set()
            last = line
            if line.startswith("CREATE ./sync-"):
                os.mkdir(f"{acks}/{line.split('/')[1].strip()}")
            if line == "CREATE ./sync-end\n":
                break
        p.terminate()


class Changer:
    def __init__(self, acks: str, seed: int, fresh: bool) -> None:
        self.acks, self.random, self.fresh = acks, random.Random(seed), fresh
        self.dirs, self.count = ["."], 0
        self.files: list[str] = []  # with one name
        self.others: list[str] = []  # links of both kinds
        self.misplaced: set[str] = set()  # names of directories whose paths inotifywait may have wrong

    def unique(self, prefix: str) -> str:
        self.count += 1
        return f"{prefix}{self.count}"

    def sync(self, name: str = "") -> None:
        """Waits until the watcher has seen everything, and so watches all directories."""
        name = name or self.unique("sync-")
        os.mknod(name)
        wait_for(f"{self.acks}/{name}")

    def new_name(self) -> str:
        return f"{self.random.choice(self.dirs)}/{self.unique('n') if self.fresh else self.random.choice('abcd')}"

    def write(self, path: str, flags: int) -> None:
        fd = os.open(path, os.O_WRONLY | flags, 0o644)
        for _ in range(self.random.randrange(3)):
            os.write(fd, b"x" * self.random.choice([1, 5000, 100000]))
        os.close(fd)

    def step(self) -> None:
        kind = self.random.choice("create create create append chmod times mtime truncate rename rename replace unlink unlink"
                                  " symlink link unlink-link mkdir move-dir rmdir chmod-dir pause".split())
        file = self.random.choice(self.files) if self.files else ""
        placed = [d for d in self.dirs if os.path.basename(d) not in self.misplaced]
        folder = self.random.choice(placed if kind in ("mkdir", "move-dir") else self.dirs)
        if kind == "create":
            self.write(path := self.new_name(), os.O_CREAT | os.O_TRUNC)
            self.files += [] if path in self.files else [path]
        elif kind == "symlink":
            os.symlink("nowhere", path := f"{folder}/{self.unique('s')}")
            self.others.append(path)
        elif kind == "unlink-link" and self.others:
            os.unlink(self.others.pop(self.random.randrange(len(self.others))))
        elif kind == "mkdir":
            os.mkdir(path := f"{folder}/{self.unique('dir')}x")
            self.dirs.append(path)
            self.sync()
        elif kind == "move-dir" and folder != ".":
            self.move_dir(folder, self.random.choice([d for d in placed if not f"{d}/".startswith(f"{folder}/")]))
        elif kind == "rmdir" and folder != "." and not any(d.startswith(f"{folder}/") for d in self.dirs):
            for paths in self.files, self.others:
                for path in [p for p in paths if p.startswith(f"{folder}/")]:
                    os.unlink(path)
                    paths.remove(path)
            os.rmdir(folder)
            self.dirs.remove(folder)
        elif kind == "chmod-dir":
            os.chmod(folder, self.random.choice([0o755, 0o775]))
        elif kind == "pause":
            self.sync()
        elif file:
            self.change_file(kind, file, folder)

    def move_dir(self, folder: str, parent: str) -> None:
        below = [d for d in self.dirs if d.startswith(f"{folder}/")]
        to = f"{parent}/{os.path.basename(folder) if below else self.unique('dir') + 'x'}"
        if below and to != folder:
            self.misplaced.update(os.path.basename(d) for d in [folder, *below])
        os.rename(folder, to)
        for paths in self.dirs, self.files, self.others:
            paths[:] = [to + p[len(folder):] if f"{p}/".startswith(f"{folder}/") else p for p in paths]
        self.sync()  # inotifywait's own table of paths is right only between moves

    def change_file(self, kind: str, file: str, folder: str) -> None:
        if kind == "append":
            self.write(file, os.O_APPEND)
        elif kind == "chmod":
            os.chmod(file, self.random.choice([0o600, 0o644]))
        elif kind == "times":
            os.utime(file)
        elif kind == "mtime":
            subprocess.run(["touch", "-c", "-m", file], check=True)
        elif kind == "truncate":
            os.truncate(file, self.random.randrange(100))
        elif kind == "unlink":
            os.unlink(file)
            self.files.remove(file)
        elif kind == "link":
            os.link(file, path := f"{folder}/{self.unique('l')}")
            self.files.remove(file)
            self.others += [file, path] if self.fresh else [path]
            if not self.fresh:
                os.unlink(file)
        elif kind in ("rename", "replace"):
            to = self.new_name() if kind == "rename" else self.random.choice(self.files)
            if to != file:
                if self.fresh and kind == "replace":
                    self.sync()
                os.rename(file, to)
                self.files.remove(file)
                self.files += [] if to in self.files else [to]


def change(top: str, acks: str, seed: int, steps: int, fresh: bool) -> None:
    wait_for(f"{acks}/ready")
    os.chdir(top)
    changer = Changer(acks, seed, fresh)
    changer.sync()  # a client gets no past events from before a directory's last chmod
    for _ in range(steps):
        changer.step()
    changer.sync("sync-end")


if sys.argv[1] == "watch":
    watch(sys.argv[2], sys.argv[3])
else:
    change(sys.argv[2], sys.argv[3], int(sys.argv[4]), int(sys.argv[5]), sys.argv[6:] == ["fresh"])
