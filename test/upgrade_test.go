package test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/need"
)

// released is the commit of the release before.
const released = "091ccdd"

// tell prints all of a tree as programs see it, a line each.
const tell = `
import hashlib, os, stat
for d, ds, fs in os.walk("/unum"):
    if d == "/unum": fs = [f for f in fs if not f.startswith("log")]
    ds.sort()
    for n in sorted(ds + fs):
        p = os.path.join(d, n); s = os.lstat(p)
        x = [(k, os.getxattr(p, k, follow_symlinks=False)) for k in sorted(os.listxattr(p, follow_symlinks=False))]
        c = os.readlink(p) if stat.S_ISLNK(s.st_mode) else hashlib.sha256(open(p, "rb").read()).hexdigest() if stat.S_ISREG(s.st_mode) else ""
        print(p, oct(s.st_mode), s.st_uid, s.st_gid, s.st_nlink, s.st_size, s.st_mtime_ns, c, x)
`

// write appends lines for so many seconds, syncs each, and prints how many it was told are
// safe, and how long it waited at most.
const write = `
import os, sys, time
f = os.open("/unum/log" + sys.argv[1], os.O_CREAT | os.O_WRONLY | os.O_APPEND); n = 0; worst = 0
end = time.time() + float(sys.argv[2])
while time.time() < end:
    t = time.time()
    os.write(f, b"%d\n" % n); os.fsync(f); n += 1
    worst = max(worst, time.time() - t); time.sleep(0.02)
print(n, round(worst, 1))
`

// TestUpgrade has a cluster of the release before, with files of all kinds, volumes and
// jobs, and replaces its daemons by this version one after the other, while programs write.
// The majority moves over: nothing is lost and nothing differs, and the disks shrink. Of one file only the
// last node of the old release has a good copy: it cannot be read until that node follows, and is whole then.
func TestUpgrade(t *testing.T) {
	if !torture() {
		t.Skip("builds a release and upgrades it: with UNUM_TORTURE=1")
	}
	need.Root(t, "a lab")
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Minute)
	defer cancel()
	dir := t.TempDir()
	run := func(name string, arg ...string) string {
		t.Helper()
		c := exec.CommandContext(ctx, name, arg...)
		var errors strings.Builder
		c.Stderr = &errors
		out, err := c.Output()
		if err != nil {
			t.Fatalf("%s %s: %v\n%s%s", filepath.Base(name), strings.Join(arg, " "), err, out, errors.String())
		}
		return strings.TrimSpace(string(out))
	}
	run("sh", "-c", fmt.Sprintf("git -C .. archive --prefix=old/ %s | tar -x -C %s && make -C %s/old build", released, dir, dir))
	old, lab := filepath.Join(dir, "old/bin/unum"), fmt.Sprintf("u%d", os.Getpid())
	now, err := filepath.Abs("../bin/unum")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { exec.Command(old, "lab", "down", "--name", lab).Run() })
	run(old, "lab", "up", "--name", lab, "--nodes", "3", "--timeout", "5m")
	on := func(node string, arg ...string) string {
		t.Helper()
		return run(old, append([]string{"lab", "exec", "--name", lab, node, "--"}, arg...)...)
	}
	on("n1", "sh", "-c", `cd /unum && mkdir d && cd d && for i in $(seq 200); do echo file $i > f$i; done && ln f1 hard && ln -s f2 soft &&
		setfacl -m u:12:r f3 && chmod 4711 f4 && chown 7:8 f5 && head -c 5000000 /dev/urandom > big && truncate -s 1G sparse && mkfifo fifo && sync`)
	on("n1", "sh", "-c", "head -c 200000000 /dev/urandom > /unum/gone && sync && rm /unum/gone")
	on("n2", "unum", "volume", "create", "vol")
	on("n2", "sh", "-c", "cp -a /unum/d /unum/vol/ && rm /unum/vol/d/sparse /unum/d/sparse && sync")
	job := on("n1", "sh", "-c", "cd /unum && unum run --detach --restart sh -c 'while :; do date >> /unum/log-job; sleep 1; done'")
	before := on("n1", "python3", "-c", tell)

	// replace starts this version on a node, and returns when it is healthy: not the first,
	// which has to wait for a majority.
	replace := func(node string, healthy bool, meanwhile string) {
		t.Helper()
		on(node, "unum", "down")
		on(node, "sh", "-c", meanwhile)
		up := fmt.Sprintf("%s up -d --config '' --share 0.34 --wait 1m", now)
		if !healthy {
			up = strings.Replace(up, "1m", "1s || [ $? = 1 ]", 1)
		}
		on(node, "sh", "-c", up)
	}
	wrote := make(chan string, 1)
	go func() { wrote <- on("n1", "python3", "-c", write, "1", "20") }() // with the old majority
	replace("n3", false, "")
	t.Logf("beside the first: %s lines and the longest wait in s", <-wrote)
	// n3 does not get this file, and n2's copy is damaged.
	alone := on("n1", "sh", "-c", "{ echo only on n1; head -c 3000000 /dev/urandom; } | tee /unum/log-alone | sha256sum && sync /unum/log-alone")
	replace("n2", true, `cd /var/lib/unum/blocks && grep -Hboa 'only on n1' *.seg | { IFS=: read seg at _ && printf X | dd of=$seg bs=1 seek=$at conv=notrunc; }`)
	if got := on("n3", "sh", "-c", "timeout 60 head -c 10 /unum/log-alone 2>&1 || true"); !strings.Contains(got, "Input/output error") {
		t.Errorf("what only the old release has reads as %q", got)
	}
	go func() { wrote <- on("n2", "python3", "-c", write, "2", "20") }() // with the new one
	if s := on("n2", now, "nodes"); !strings.Contains(s, "n1") {
		t.Errorf("the node that is still to come is not told:\n%s", s)
	}
	replace("n1", true, "")
	second := <-wrote
	t.Logf("beside the last: %s", second)
	for _, n := range []string{"n1", "n2", "n3"} {
		if after := on(n, "python3", "-c", tell); after != before {
			t.Errorf("%s has another tree:\n%s\nwas\n%s", n, after, before)
		}
		if got := on(n, "sh", "-c", "sha256sum < /unum/log-alone"); got != alone {
			t.Errorf("%s reads what only n1 had as %s, was %s", n, got, alone)
		}
		if lines := on(n, "sh", "-c", "wc -l < /unum/log2"); lines != strings.Fields(second)[0] {
			t.Errorf("%s has %s lines of %s", n, lines, second)
		}
	}
	// What was removed before the upgrade, and never given back, is now.
	for _, n := range []string{"n1", "n2", "n3"} {
		until(t, n+" gives back what was removed under the old release", 3*time.Minute, func() bool {
			return on(n, "sh", "-c", "[ $(du -sm /var/lib/unum/blocks | cut -f1) -gt 100 ] || echo small") == "small"
		})
	}
	on("n2", now, "fsck", "--read")
	size := on("n1", "sh", "-c", "wc -l < /unum/log-job")
	for end := time.Now().Add(time.Minute); on("n1", "sh", "-c", "wc -l < /unum/log-job") == size; time.Sleep(time.Second) {
		if time.Now().After(end) {
			t.Fatalf("job %s goes on no more: %s", job, on("n1", now, "ps", "--all"))
		}
	}
}
