package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestStoredCluster converts and starts the data directories that each release has left of three storage nodes and a laptop,
// and uses everything in them. testdata/releases/make-sample makes a sample.
func TestStoredCluster(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	harness.NeedRoot(t)
	t.Parallel()
	samples, err := filepath.Glob("testdata/releases/*/storage.txt")
	if err != nil || len(samples) == 0 {
		t.Fatal("no sample", err)
	}
	for _, list := range samples {
		name := filepath.Base(filepath.Dir(list))
		t.Run(name, func(t *testing.T) { openStoredCluster(t, name) })
	}
}

func openStoredCluster(t *testing.T, sample string) {
	for _, program := range []string{"curl", "nfs-cat", "python3"} {
		testenv.Program(t, program)
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/releases")); err != nil {
		t.Fatal(err)
	}
	c := harness.Up(t, 1)
	c.Lab("add", "--count", "4", "--no-join")
	c.Lab("kill", "n1")
	begin := fmt.Sprintf("set -e; cd %s; . ../machine.sh; ", filepath.Join(dir, sample))
	want := func(node, script, want string) {
		t.Helper()
		if got := strings.TrimSpace(c.Must(node, begin+script)); got != want {
			t.Errorf("%s: %s printed\n%s\nwant\n%s", node, script, got, want)
		}
	}
	await := func(node, script string) {
		t.Helper()
		testenv.Await(t, script, func() bool { _, code := c.Sh(node, begin+script); return code == 0 })
	}
	storage, laptop := []string{"n2", "n3", "n4"}, "n5"
	offset := time.Until(time.Date(2025, 1, 1, 0, 20, 0, 0, time.UTC)) // soon after the sample's last moment
	has := func(file string) bool { _, err := os.Stat(filepath.Join(dir, sample, file)); return err == nil }
	unpack := func(node string) {
		c.Must(node, begin+fmt.Sprintf("prepare %d; tar -C /var/lib/unum -xzf %s.tar.gz", offset/time.Second, node))
	}
	for _, node := range storage {
		unpack(node)
		c.Must(node, "UNUM upgrade convert")
	}
	if has("laptop.txt") { // the laptop has its changes before it has a cluster
		unpack(laptop)
		c.Sh(laptop, begin+"daemon up --wait 1s")
		await(laptop, "test -d /unum/work")
		want(laptop, "describe /unum/work | diff laptop.txt -", "")
	}

	var starts sync.WaitGroup
	for _, node := range storage {
		starts.Go(func() {
			if out, code := c.Sh(node, begin+"daemon up || { cat /run/unum.log; false; }"); code != 0 {
				t.Errorf("%s does not start: %s", node, out)
			}
		})
	}
	if starts.Wait(); t.Failed() {
		return
	}
	checkStorage := func() {
		c.Must("n2", "UNUM upgrade finalize && UNUM fsck --read")
		c.Lab("kill", "n2") // one of every three shards
		want("n4", "describe_storage | diff storage.txt -", "")
	}
	want("n2", "unum user list | grep -c ana", "1")
	want("n2", "unum logs 1", "old output")
	if !has("laptop.txt") { // the first two releases had nothing else
		checkStorage()
		return
	}
	if has("backup.tar.gz") {
		c.Must("n2", begin+`tar -C /run -xzf backup.tar.gz; unum backup verify /run/backup
			unum backup restore /run/backup --path /unum/cold/large --to /run/large; cmp /run/large /unum/cold/large`)
	}

	await(laptop, "unum offline sync")
	// On reconnecting, files that were written offline get the present time, if their release has recorded that they were.
	const withoutWriteTimes = `sed -E '/(edited|large) f /s/ [0-9.]+ $//'`
	want("n3", withoutWriteTimes+" laptop.txt >synced.txt; describe /unum/work | "+withoutWriteTimes+" | diff synced.txt -", "")
	want("n3", "describe /unum/work", strings.TrimSpace(c.Must(laptop, begin+"describe /unum/work")))

	want("n2", "unum release 2 >/dev/null; unum wait 5 >/dev/null; cat /unum/batch/all.out", "task 1\ntask 2")
	want("n2", "unum schedule list | grep -c yearly", "1")

	const curl = "curl -sSf --max-time 10 --noproxy '*' " // with -k below, because its clock is not shifted
	await("n3", curl+"http://192.0.2.4:8080/word | grep -x 'open sesame'")
	await(laptop, ". ./key; "+curl+`-k -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" https://192.0.2.50:7403/site/index.html | grep -x hello`)
	want("n2", "unum share certificate | diff ca.pem -", "")
	want(laptop, "nfs-cat 'nfs://192.0.2.50/site/index.html?version=4'", "hello")
	checkStorage()
}
