package files

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// watchedEvents leaves out the events of reading, which stay on their node.
const watchedEvents = "create,delete,modify,attrib,close_write,move,delete_self,move_self"

// watcher is an inotifywait on a node.
type watcher struct {
	c          *harness.Cluster
	node, file string
	read       int // lines that next has returned
}

// watch returns as soon as the kernel has the watches, which is before the daemon knows of them.
func watch(c *harness.Cluster, node, args string) *watcher {
	c.T.Helper()
	w := &watcher{c: c, node: node, file: c.Spawn(node, "inotifywait -m -e "+watchedEvents+" --format %e:%f "+args)}
	c.AwaitText(w.file+".err", "established")
	return w
}

// next returns the events up to and including last, without immediate repeats.
func (w *watcher) next(last string) []string {
	w.c.T.Helper()
	var lines []string
	at := -1
	if !harness.Holds(2*time.Minute, func() bool {
		b, _ := os.ReadFile(w.file)
		lines = strings.Split(string(b), "\n")
		lines = lines[w.read : len(lines)-1]
		at = slices.Index(lines, last)
		return at >= 0
	}) {
		w.c.T.Fatalf("%s has not seen %s, but %v", w.node, last, lines[max(0, len(lines)-100):])
	}
	w.read += at + 1
	return slices.Compact(lines[:at+1])
}

func (w *watcher) sees(events string) {
	w.c.T.Helper()
	want := strings.Fields(events)
	if got := w.next(want[len(want)-1]); !slices.Equal(got, want) {
		w.c.T.Errorf("%s sees %v, want %v", w.node, got, want)
	}
}

// seesAmong is sees for events that a gap or a migration may reorder or repeat. It returns all.
func (w *watcher) seesAmong(events string) (got []string) {
	w.c.T.Helper()
	for _, e := range strings.Fields(events) {
		if !slices.Contains(got, e) {
			got = append(got, w.next(e)...)
		}
	}
	return got
}

// follows returns when the watcher gets the events of a node in a directory, and has got all earlier ones.
func (w *watcher) follows(node, dir string) []string {
	w.c.T.Helper()
	name := fmt.Sprint("mark", w.read)
	w.c.Must(node, fmt.Sprintf("mkfifo %s/%s", dir, name))
	return w.next("CREATE:" + name)
}

// settled returns when a watch on a file has got all events of its setup, which a new watch may get too.
func (w *watcher) settled(node, file string) *watcher {
	w.c.T.Helper()
	w.c.Must(node, fmt.Sprintf("mv %s %[1]s.new; mv %[1]s.new %[1]s; chmod u+w %[1]s", file))
	w.next("MOVE_SELF:")
	w.next("ATTRIB:")
	return w
}

func written(name string) string {
	return fmt.Sprintf("CREATE:%s MODIFY:%[1]s CLOSE_WRITE,CLOSE:%[1]s", name)
}

func TestWatch(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	testenv.Program(t, "inotifywait")
	c, laptop := harness.UpWithClient(t, 3)
	changes := testenv.Pick(50, 300, 2000)
	t.Run("like ext4", func(t *testing.T) { watchLikeLocal(c.In(t), "n1", "n2", "/unum/random", changes) })
	t.Run("like ext4 on a client", func(t *testing.T) { watchLikeLocal(c.In(t), "n2", laptop, "/unum/ana/in", changes) })
	t.Run("like ext4 from a client", func(t *testing.T) { watchLikeLocal(c.In(t), laptop, "n3", "/unum/ana/out", changes) })
	t.Run("moved tree", func(t *testing.T) { watchMovedTree(c.In(t)) })
	t.Run("files", func(t *testing.T) { watchFiles(c.In(t)) })
	t.Run("harm", func(t *testing.T) { watchHarmsNothing(c.In(t)) })
	t.Run("gateway and transaction", func(t *testing.T) { watchDaemonsChanges(c.In(t)) })
	t.Run("views", func(t *testing.T) { watchViews(c.In(t), laptop) })
	t.Run("programs", func(t *testing.T) { watchPrograms(c.In(t)) })
	t.Run("migration", func(t *testing.T) { watchMigrates(c.In(t)) })
}

func watchLikeLocal(c *harness.Cluster, writer, node, dir string, changes int) {
	script, err := filepath.Abs("../testdata/watch/compare.py")
	if err != nil {
		c.T.Fatal(err)
	}
	seed := testenv.Seed(c.T)
	events := func(writer, node, dir string) []string {
		c.Must(writer, fmt.Sprintf("mkdir -p %s/top %[1]s/acks; chown 1000 %[1]s/acks", dir))
		out := c.Spawn(node, fmt.Sprintf("python3 %s watch %s/top %[2]s/acks", script, dir))
		got, code := c.Sh(writer, fmt.Sprintf("python3 %s change %s/top %[2]s/acks %d %d", script, dir, seed, changes))
		b, _ := os.ReadFile(out)
		if code != 0 {
			c.T.Fatalf("%s\n%s", got, b[max(0, len(b)-2000):])
		}
		return strings.Split(string(b), "\n")
	}
	want, got := events("n1", "n1", "/var/lib/unum/local-"+filepath.Base(dir)), events(writer, node, dir)
	for i := range max(len(got), len(want)) {
		if i >= min(len(got), len(want)) || got[i] != want[i] {
			c.T.Fatalf("event %d differs:\n got %q\nwant %q", i, got[max(0, i-6):min(len(got), i+6)], want[max(0, i-6):min(len(want), i+6)])
		}
	}
}

// A recursive watcher hears nothing of what happened in a tree before it arrived, and the rest in order.
func watchMovedTree(c *harness.Cluster) {
	c.Must("n1", "mkdir -p /unum/trees/top /unum/trees/stage")
	w := watch(c, "n2", "-r /unum/trees/top")
	w.follows("n1", "/unum/trees/top")
	for i := range 10 {
		c.Must("n1", fmt.Sprintf("cd /unum/trees/stage; mkdir -p %d/in; mkfifo %[1]d/in/gone; rm %[1]d/in/gone; mv %[1]d ../top; mkfifo ../top/after%[1]d", i))
		w.sees(fmt.Sprintf("MOVED_TO,ISDIR:%d CREATE:after%[1]d", i))
		c.Must("n1", fmt.Sprintf("cd /unum/trees/top/%d; mkfifo in/new; mv in/new out", i))
		w.sees("CREATE:new MOVED_FROM:new MOVED_TO:out")
	}
}

func watchFiles(c *harness.Cluster) {
	c.Must("n1", "mkdir /unum/files; cd /unum/files; echo 1 > conf; echo 1 > linked; ln linked other")
	w := watch(c, "n2", "/unum/files/conf /unum/files/linked").settled("n1", "/unum/files/conf")
	c.Must("n1", "cd /unum/files; echo 2 >> conf; chmod 600 conf")
	w.sees("MODIFY: CLOSE_WRITE,CLOSE: ATTRIB:")
	c.Must("n1", "cd /unum/files; mv conf moved; rm moved")
	w.sees("MOVE_SELF: ATTRIB: DELETE_SELF:")
	c.Must("n1", "cd /unum/files; rm other; echo 2 >> linked") // the watch must outlast the other name
	w.sees("ATTRIB: MODIFY: CLOSE_WRITE,CLOSE:")

	c.Must("n1", "cd /unum/files; ln linked other; rm other; echo 3 >> linked; rm linked")
	w.seesAmong("MODIFY: CLOSE_WRITE,CLOSE: DELETE_SELF:")

	// entr keeps the scripts open that it watches.
	c.Must("n1", "echo 1 > /unum/files/x.sh; chmod +x /unum/files/x.sh")
	w = watch(c, "n2", "/unum/files/x.sh").settled("n1", "/unum/files/x.sh")
	c.AwaitText(c.Spawn("n2", "sh -c 'exec 3</unum/files/x.sh; echo open; exec sleep 600'"), "open")
	c.Must("n1", "echo 2 >> /unum/files/x.sh")
	w.sees("MODIFY: CLOSE_WRITE,CLOSE:")

	// A file that is synced is not complete, and the node's own changes are not repeated.
	w = watch(c, "n2", "/unum/files")
	w.follows("n1", "/unum/files")
	c.Spawn("n1", "sh -c 'exec 3>/unum/files/slow; echo 1 >&3; sync /unum/files/slow; "+harness.UntilThere("/unum/finish")+"'")
	w.sees("CREATE:slow MODIFY:slow")
	c.Must("n2", "echo 1 > /unum/files/own; cat /unum/files/slow")
	w.sees(written("own"))
	c.Must("n3", "mkdir /unum/files/third")
	w.sees("CREATE,ISDIR:third")
	c.Must("n1", "touch /unum/finish")
	w.sees("CLOSE_WRITE,CLOSE:slow")
}

// watchHarmsNothing uses new names on the watcher's node while their events wait behind those of a busy directory.
func watchHarmsNothing(c *harness.Cluster) {
	c.Must("n1", "mkdir -p /unum/harm/p /unum/harm/q /unum/harm/p/moved/m /unum/harm/again /unum/busy")
	w := watch(c, "n2", "-r /unum/harm")
	w.follows("n1", "/unum/harm")
	c.Must("n2", "mount -t tmpfs none /unum/harm/p/moved/m && touch /unum/harm/p/moved/m/here")
	hold := holdEvents(c, "n2")
	c.Must("n1", `set -e; cd /unum/harm; mkdir bound deep deep/m cwd; echo 1 > open; echo 1 > covered; cp /bin/sleep prog
		mv p/moved q/; rmdir again; mkdir again again/m`)
	c.Must("n2", `set -e; cd /unum/harm; echo mine > /run/cover; touch -d 2001-01-01 /run/cover
		for d in deep/m again/m; do mount -t tmpfs none $d; touch $d/here; done; mount --bind /run/cover covered`)
	elsewhere := c.Spawn("n2", "unshare -m sh -c 'mount -t tmpfs none /unum/harm/bound && touch /unum/harm/bound/here && echo $$ && exec sleep 600'")
	user := c.Spawn("n2", "sh -c 'cd /unum/harm/cwd && exec 7</unum/harm/open && echo $$ && exec /unum/harm/prog 600'")
	pidIn := func(file string) string {
		c.AwaitText(file, "\n")
		b, _ := os.ReadFile(file)
		return strings.TrimSpace(string(b))
	}
	mounter, pid := pidIn(elsewhere), pidIn(user)
	harness.Until(c.T, "the program runs", time.Minute, func() bool { return c.Run("n2", "readlink /proc/"+pid+"/exe | grep prog").Code == 0 })
	hold()
	got := w.follows("n1", "/unum/harm")
	for _, e := range strings.Fields("CREATE,ISDIR:bound CREATE,ISDIR:deep ATTRIB,ISDIR:cwd ATTRIB:open CLOSE_WRITE,CLOSE:open ATTRIB:covered MODIFY:prog MOVED_TO,ISDIR:moved") {
		if !slices.Contains(got, e) {
			c.T.Errorf("no %s in %v", e, got)
		}
	}
	c.Prints("n2", fmt.Sprintf(`cd /unum/harm; readlink /proc/%s/cwd /proc/%[1]s/fd/7 /proc/%[1]s/exe; cat covered; date -r covered +%%Y
		ls deep/m/here again/m/here q/moved/m/here; nsenter -m -t %s ls /unum/harm/bound; ./prog 0; umount covered deep/m again/m q/moved/m`, pid, mounter),
		"/unum/harm/cwd\n/unum/harm/open\n/unum/harm/prog\nmine\n2001\nagain/m/here\ndeep/m/here\nq/moved/m/here\nhere")
	c.Prints("n3", "cd /unum/harm; cat open; ls -A | grep -v mark | xargs", "1\nagain bound covered cwd deep open p prog q")
}

// holdEvents delays all events of the root volume on a node, until release is called. A replay needs the kernel's lock
// on its directory, and a program holds that while its getdents waits for a page of userfaultfd.
func holdEvents(c *harness.Cluster, node string) (release func()) {
	w := watch(c, node, "/unum/busy")
	w.follows("n1", "/unum/busy")
	script, _ := filepath.Abs("../testdata/watch/lock.py")
	out := c.Spawn(node, "python3 "+script+" /unum/busy /run/unlock")
	c.AwaitText(out, "locked")
	c.Must("n1", "echo 1 > /unum/busy/held")
	return func() { c.Must(node, "touch /run/unlock") }
}

func watchDaemonsChanges(c *harness.Cluster) {
	c.Must("n1", "mkdir -m 777 /unum/shared; echo 1 > /unum/shared/old; UNUM share add shared /unum/shared --webdav --nfs --allow 0.0.0.0/0")
	c.SaveGatewayCA("n1")
	key := c.CreateKey("n1", "ana")
	harness.Until(c.T, "the share is served", time.Minute, func() bool { return c.Run("n1", key.Curl("https://n1:7403/shared/old")).Out == "200\n" })
	watchers := []*watcher{watch(c, "n1", "/unum/shared"), watch(c, "n2", "/unum/shared")} // n1's kernel sees neither
	c.Must("n1", "mkfifo /unum/shared/start")
	for _, w := range watchers {
		w.next("CREATE:start")
	}
	for _, step := range [][2]string{
		{key.Curl("-T /etc/passwd https://n1:7403/shared/put"), "CREATE:put CLOSE_WRITE,CLOSE:put"},
		{key.Curl("-T /etc/group https://n1:7403/shared/put"), "MOVED_TO:put CLOSE_WRITE,CLOSE:put"},
		{key.Curl("-X DELETE https://n1:7403/shared/put"), "DELETE:put"},
		{"cd /unum/shared; ! UNUM tx sh -c 'echo 1 > aborted; false'; UNUM tx mkdir made", "CREATE,ISDIR:made"},
	} {
		c.Must("n1", step[0])
		for _, w := range watchers {
			w.sees(step[1])
		}
	}
	testenv.Program(c.T, "nfs-cp")
	c.Must("n3", "nfs-cp /etc/passwd 'nfs://n1/shared/copy?version=4'")
	for _, w := range watchers {
		w.seesAmong(written("copy"))
	}
	c.Must("n1", "cd /unum/shared; UNUM tx sh -c 'echo 1 > new; echo 2 >> old; rmdir made'")
	for _, w := range watchers {
		w.seesAmong(written("new") + " MODIFY:old CLOSE_WRITE,CLOSE:old DELETE,ISDIR:made")
	}
}

// watchViews watches inodes that the kernel knows by other numbers.
func watchViews(c *harness.Cluster, laptop string) {
	c.Must("n1", "UNUM volume create soft && UNUM volume set soft --semantics session")
	harness.Until(c.T, "n2 knows the setting", time.Minute, func() bool { return c.Run("n2", "UNUM volume list --json | grep -w session").Code == 0 })
	c.Must("n1", "echo 1 > /unum/soft/old")
	file := watch(c, "n2", "/unum/soft/old")
	c.Must("n1", "echo 2 > /unum/soft/old")
	file.seesAmong("MODIFY: CLOSE_WRITE,CLOSE:")
	dir := watch(c, "n3", "/unum/soft")
	c.Must("n1", "echo 1 > /unum/soft/new")
	dir.seesAmong(written("new")) // a new volume may change its leader, which is a gap

	c.OfflineVolume("work", "true", laptop)
	c.GoOffline(laptop, "work")
	c.Must(laptop, "mkdir /unum/work/made")
	c.Lab("heal")
	c.AwaitOffline(laptop, "work", "connected")
	w := watch(c, laptop, "-r /unum/work/made")
	c.RunAsAna("n1", "work", "echo 1 > made/f")
	w.seesAmong(written("f"))
}

func watchPrograms(c *harness.Cluster) {
	const vite = "/opt/unum-vite/node_modules/vite/bin/vite.js"
	if _, err := os.Stat(vite); err != nil || c.Run("n2", "/usr/bin/python3 -c 'import watchdog'").Code != 0 {
		testenv.Missing(c.T, "Vite or python3-watchdog is missing: scripts/deps full")
	}
	c.Must("n1", `mkdir -p /unum/site/src; cd /unum/site; echo '<script type="module" src="/src/main.js"></script>' > index.html; echo 'console.log("first")' > src/main.js`)
	server := c.Spawn("n2", "env NO_COLOR=1 node "+vite+" /unum/site --host 127.0.0.1 --port 5173")
	dog := c.Spawn("n3", `/usr/bin/python3 -u -c 'import watchdog.events as e, watchdog.observers.inotify as o
h = e.FileSystemEventHandler(); h.on_any_event = lambda x: print(x.event_type, getattr(x, "dest_path", "") or x.src_path)
w = o.InotifyObserver(); w.schedule(h, "/unum/site", recursive=True); w.start(); print("ready"); w.join()'`)
	c.AwaitText(server, "ready in")
	c.AwaitText(dog, "ready")
	serves := func(text string) { // Vite caches a module until its watcher reports a change
		harness.Until(c.T, "Vite serves "+text, time.Minute, func() bool {
			return strings.Contains(c.Run("n2", "curl -s --noproxy '*' http://127.0.0.1:5173/src/main.js").Out, text)
		})
	}
	serves("first")
	harness.Until(c.T, "Vite watches the module", time.Minute, func() bool {
		return c.Run("n2", `grep -qs "^inotify.* ino:$(printf %x $(stat -c %i /unum/site/src/main.js)) " /proc/[0-9]*/fdinfo/*`).Code == 0
	})
	c.Must("n1", `echo 'console.log("second")' > /unum/site/src/main.js`)
	serves("second")
	c.AwaitText(dog, "modified /unum/site/src/main.js")
	c.Must("n1", `cd /unum/site/src; echo 'console.log("third")' > .tmp; mv .tmp main.js`)
	serves("third")
	c.AwaitText(dog, "moved /unum/site/src/main.js")
}

// watchMigrates moves a watcher while files are being created. It must hear of each.
func watchMigrates(c *harness.Cluster) {
	c.Must("n1", "mkdir /unum/moving")
	w := &watcher{c: c, node: "the job", file: filepath.Join(c.T.TempDir(), "out")}
	job := strings.TrimSpace(c.Must("n1", "cd /unum; UNUM run -d --on n2 sh -c 'exec inotifywait -m -e create --format %e:%f moving >moving.out 2>moving.err'"))
	defer c.Sh("n1", "UNUM kill "+job)
	harness.Until(c.T, "the job watches", time.Minute, func() bool { return c.Run("n1", "grep established /unum/moving.err").Code == 0 })
	// A job with unread events cannot move, so the files come only when it has stopped on n2.
	c.Spawn("n2", `sh -c 'while pgrep -x inotifywait -r S,R,D >/dev/null; do sleep 0.01; done; mkdir /unum/stopped'`)
	c.Spawn("n1", "sh -c '"+harness.UntilThere("/unum/stopped")+"; for i in $(seq 20); do mkfifo /unum/moving/$i; sleep 0.05; done'")
	harness.Until(c.T, "the job has moved", 2*time.Minute, func() bool { return c.Run("n1", "UNUM migrate "+job+" n3").Code == 0 })
	c.Spawn("n1", "sh -c 'while :; do cp /unum/moving.out "+w.file+".new; mv "+w.file+".new "+w.file+"; sleep 0.2; done'")
	for i := range 20 {
		w.next(fmt.Sprint("CREATE:", i+1))
	}
}

func TestWatchGaps(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	testenv.Program(t, "inotifywait")
	c := harness.Up(t, 3)
	others := func(node string) []string {
		return slices.DeleteFunc([]string{"n1", "n2", "n3"}, func(n string) bool { return n == node })
	}
	// The watcher's node leads, so that the next leader has no history for it.
	gap := func(t *testing.T, dir string, begin, end func(node string)) {
		c, node := c.In(t), c.RootLeader("n1")
		writer := others(node)[0]
		c.Must(writer, "set -e; mkdir "+dir+"; cd "+dir+"; mkdir alive alive/m dead; for f in same changed removed dead/f mode; do echo 1 > $f; done; sync .")
		w := watch(c, node, "-r "+dir)
		c.Must(node, "mount -t tmpfs none "+dir+"/alive/m && touch "+dir+"/alive/m/here")
		w.follows(writer, dir)
		harness.Until(t, "the state is saved", time.Minute, func() bool { return c.Run(node, "grep -a mark /var/lib/unum/watched").Code == 0 })
		begin(node)
		c.Must(writer, "set -e; cd "+dir+"; echo 2 >> changed; rm -r removed dead; echo 1 > new; chmod 600 mode; mv alive renamed; sync .")
		c.AwaitText(c.Spawn(writer, "sh -c 'exec 3>"+dir+"/half; echo 1 >&3; sync "+dir+"; echo open; exec sleep 600'"), "open")
		end(node)
		got := w.seesAmong(written("new") + " MODIFY:changed CLOSE_WRITE,CLOSE:changed DELETE:removed DELETE:f DELETE,ISDIR:dead DELETE_SELF:" +
			" ATTRIB:mode MOVED_FROM,ISDIR:alive MOVED_TO,ISDIR:renamed CREATE:half")
		for _, e := range append(got, w.follows(writer, dir+"/renamed")...) {
			if strings.HasSuffix(e, ":same") || e == "CLOSE_WRITE,CLOSE:half" {
				t.Errorf("%s in %v", e, got)
			}
		}
		c.Must(node, "test -e "+dir+"/renamed/m/here && umount "+dir+"/renamed/m")
		c.Must(writer, "rm "+dir+"/mark* "+dir+"/renamed/mark*; mkdir "+dir+"/end")
		w.next("CREATE,ISDIR:end")
	}
	t.Run("partition", func(t *testing.T) {
		gap(t, "/unum/cut", func(node string) { c.Lab("cut", node) }, func(string) { c.Lab("heal") })
	})
	t.Run("restart", func(t *testing.T) {
		gap(t, "/unum/restart", func(node string) { c.Lab("pause", "--daemon", node) }, func(node string) { c.Lab("restart", node) })
	})
	t.Run("dead writer", func(t *testing.T) { watchDeadWriter(c.In(t), others(c.RootLeader("n1"))) })
	t.Run("flood", func(t *testing.T) { watchFlood(c.In(t)) })
}

// watchDeadWriter kills a node while it writes a file. The comparison that follows must not report that as complete.
func watchDeadWriter(c *harness.Cluster, nodes []string) {
	writer, node := nodes[0], nodes[1]
	c.Must(node, "mkdir /unum/died")
	w := watch(c, node, "/unum/died")
	c.Spawn(writer, "sh -c 'exec 3>/unum/died/half; while echo 1 >&3; do sleep 0.01; done'")
	w.next("MODIFY:half")
	c.Lab("kill", writer)
	c.Lab("start", writer)
	c.Must(writer, "mkdir /unum/died/back")
	got := w.next("CREATE,ISDIR:back")
	c.Lab("restart", node) // compares for certain
	if got = slices.Concat(got, w.follows(writer, "/unum/died"), w.follows(writer, "/unum/died")); slices.Contains(got, "CLOSE_WRITE,CLOSE:half") {
		c.T.Errorf("the watcher sees %v", got)
	}
}

// watchFlood checks that a watcher hears of every file, or of an overflow.
func watchFlood(c *harness.Cluster) {
	files := testenv.Pick(1000, 5000, 100_000)
	c.Must("n1", "mkdir /unum/flood")
	const rss = "awk '/^RssAnon/ {print $2}' /proc/$(cat /run/unum/unum.pid)/status"
	out := c.Spawn("n2", "inotifywait -m -e create --format %e:%f /unum/flood")
	c.AwaitText(out+".err", "established")
	c.Must("n1", fmt.Sprintf("cd /unum/flood; seq %d | xargs touch; mkdir end", files))
	seen := map[string]bool{}
	harness.Until(c.T, "all files are reported", 10*time.Minute, func() bool {
		b, _ := os.ReadFile(out)
		for line := range strings.Lines(string(b)) {
			seen[strings.TrimSpace(line)] = true
		}
		return len(seen) > files || seen["Q_OVERFLOW:"]
	})
	var kib int
	if _, err := fmt.Sscan(c.Must("n2", rss), &kib); err != nil || kib > 600<<10 {
		c.T.Errorf("the watcher's daemon has %d KiB: %v", kib, err)
	}
}
