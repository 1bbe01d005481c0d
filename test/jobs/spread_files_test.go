package jobs

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// The ways to start python3 work.py on n1, n2 and n3 at once, with the files of n1.
const (
	asSpreadChildren = `printf '%s\n' n2,n3 n1,n3 n1,n2 | xargs -P3 -I{} unum run --on n1 --not-on {} --spread python3 -- sh -c 'python3 work.py && :'`
	withRootHome     = `printf '%s\n' n1 n2 n3 | xargs -P3 -I{} unum run --on {} --root home python3 work.py`
)

// together runs a Python program on three nodes. Each waits for the others before it begins.
func together(launch, program string) string {
	return `rm -rf /mnt/together; mkdir /mnt/together; cd /mnt/together; cat > work.py <<'PY'
import os, sqlite3, time
node = os.uname()[1]
open("ready." + node, "w").close()
while not all(os.path.exists("ready." + n) for n in ("n1", "n2", "n3")): time.sleep(0.005)
` + program + `
PY
` + launch + "\n"
}

func TestSpreadChildrenShareALocalFile(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	testenv.Program(t, "/usr/bin/python3")
	t.Parallel()
	c := upForSpread(t, 3)
	c.Must("n1", "mount -t tmpfs -o mode=1777 local /mnt") // a job with --root home has its own node's /tmp
	c.want(together(asSpreadChildren, `
for mode in "a", "a+":
    with open("log", mode, buffering=1) as f:
        for _ in range(200): f.write(node * 500 + "\n")`)+`sort log | uniq -c | awk '{ print $1, length($2) }'`, "400 1000\n400 1000\n400 1000")
	// Each changes one byte of a page that all have read, so a write-back is likely to undo another node's change.
	for _, launch := range []string{asSpreadChildren, withRootHome} {
		c.want("if { "+together(launch, `
import mmap
with open("array", "ab") as f: f.truncate(4096)
with open("array", "r+b") as f, mmap.mmap(f.fileno(), 0) as m:
    m[0]
    open("read." + node, "w").close()
    while not all(os.path.exists("read." + n) for n in ("n1", "n2", "n3")): time.sleep(0.005)
    m[int(node[1])] = 1`)+`} > /tmp/said 2>&1
then test "$(od -An -N4 -tu1 /mnt/together/array | tr -d ' ')" = 0111
else grep -q 'has overwritten the changes' /tmp/said
fi && echo complete or failed`, "complete or failed")
	}
	c.want(together(asSpreadChildren, `
done = 0
while done < 100:
    db = sqlite3.connect("db", isolation_level=None)
    try:
        for statement in "pragma journal_mode=wal", "pragma synchronous=off", "create table if not exists t(x)": db.execute(statement)
        for _ in range(min(20, 100 - done)):
            db.execute("insert into t values(1)")
            done += 1
            time.sleep(0.005)
    except sqlite3.OperationalError as e:
        if "lock" not in str(e): raise
    db.close()`)+`python3 -c 'import sqlite3; print(*sqlite3.connect("db").execute("select count(*) from t").fetchone())'`, "300")
}
