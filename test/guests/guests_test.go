package guests

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// world is the cluster that all scenarios share: booting is what takes long.
type world struct {
	alpha, beta *guest
	witnessDir  string
	witness     *os.Process
}

func TestStockDebian(t *testing.T) {
	if image == "" {
		t.Skip("boots emulated machines: make test-guests")
	}
	if debian.kernel == "" {
		t.Fatal("UNUM_DEBIAN must name the image's release: 12 or 13")
	}
	privateRun(t)
	w := &world{alpha: newGuest(t, "alpha", 1), beta: newGuest(t, "beta", 2), witnessDir: t.TempDir()}
	t.Cleanup(func() {
		if w.witness != nil {
			w.witness.Kill()
			w.witness.Wait()
		}
	})
	for _, s := range []struct {
		name   string
		run    func(*testing.T)
		needed bool // by the scenarios that follow
	}{
		{"install", w.install, true},
		{"failed-start", w.failedStart, false},
		{"start", w.start, true},
		{"doctor", w.doctor, false},
		{"names", w.names, false},
		{"systemctl", w.systemctl, false},
		{"sqlite", w.sqlite, false},
		{"tail", w.tail, false},
		{"memory", w.memory, false},
		{"cpu", w.cpu, false},
		{"limits", w.limits, false},
		{"compose", w.compose, false},
		{"restart", w.restart, false},
		{"roll", w.roll, false},
		{"crash", w.crash, false},
		{"one-time-flag", w.oneTimeFlag, false},
		{"shutdown-by-hand", w.shutdownByHand, false},
		{"boot", w.bootAlone, true},
		{"shutdown", w.shutdown, false},
		{"purge", w.purge, false},
		{"container", w.container, false},
		{"lab", w.lab, false},
	} {
		ok := t.Run(s.name, func(t *testing.T) {
			defer func() {
				if t.Failed() {
					w.alpha.report(t)
					w.beta.report(t)
				}
			}()
			s.run(t)
		})
		if !ok && s.needed {
			return
		}
	}
}

// asAna is the start of a command of an ordinary user, with the PATH that Debian gives her.
const asAna = "setpriv --reuid ana --regid ana --init-groups env HOME=/home/ana PATH=/usr/local/bin:/usr/bin:/bin "

func (w *world) install(t *testing.T) {
	var wg sync.WaitGroup
	for _, g := range []*guest{w.alpha, w.beta} {
		wg.Go(func() {
			t.Run(g.name, func(t *testing.T) {
				g.boot(t)
				g.put(t, deb, "unum.deb")
				g.put(t, "../../bin/unum", "/opt/unum")
				g.must(t, "chmod +x /opt/unum; dpkg --force-unsafe-io -i unum.deb; test -f /usr/share/doc/unum/docs/operations/install.md; uname -r; stat -fc %T /sys/fs/cgroup", "\n"+debian.kernel, "cgroup2fs")
				g.must(t, "systemctl is-active apparmor; dpkg-query -W -f '${Recommends}' unum", "runc")
				if debian.ufw {
					g.enableFirewall(t)
				}
			})
		})
	}
	wg.Wait()
}

// enableFirewall opens only ssh and what the manual asks for.
func (g *guest) enableFirewall(t *testing.T) {
	g.must(t, "ufw allow 22/tcp; ufw allow 7400/tcp; ufw --force enable; ufw status verbose", "Status: active", "deny (incoming)")
	const remedy = "ufw route allow in on unump+ && ufw allow in on unump+"
	g.must(t, "unum doctor", "the firewall drops forwarded packets", "and those to this node", remedy)
	g.must(t, remedy+" && unum doctor", "ok      net-firewall")
}

// failedStart: a daemon that cannot start leaves the unit as it was, and systemd reads odd flags as typed.
func (w *world) failedStart(t *testing.T) {
	const dir = `'/srv/a b%n$HOME"'`
	w.alpha.expect(t, "unum up -d --wait 4m --dir "+dir+" --addr 10.77.0.11:22", 125, "the daemon exited before it was healthy", "address already in use")
	w.alpha.must(t, "test -f "+dir+"/node.json; test ! -e /etc/systemd/system/unum.service.d/10-unum-up.conf")
	w.alpha.expect(t, "systemctl is-enabled unum", 1, "disabled")
	w.alpha.expect(t, "systemctl is-active unum", 3)
}

// underUnit succeeds if the enabled unit runs the daemon.
const underUnit = `systemctl --quiet is-enabled unum && test "$(systemctl show -P MainPID unum)" = "$(cat /run/unum/unum.pid)"`

func (w *world) start(t *testing.T) {
	if out := w.alpha.must(t, "unum up -d --wait 4m", "unum.service runs the node", "/unum is mounted"); strings.Contains(out, "no daemon") {
		t.Errorf("a normal start prints:\n%s", out)
	}
	w.alpha.expect(t, "unum up -d", 125, "the daemon is already running")
	token := w.alpha.must(t, "unum token --quiet")
	w.beta.must(t, "unum join -d --wait 4m --labels place=attic alpha:7400 "+token, "unum.service runs the node")
	w.beta.expect(t, "grep -rlF "+token+" /etc/systemd /run/unum /var/log/unum /proc/$(cat /run/unum/unum.pid)/cmdline", 1)
	w.witness = startWitness(t, w.witnessDir, w.alpha.addr()+":7400", w.alpha.must(t, "unum token --quiet --witness"))
	for _, g := range []*guest{w.alpha, w.beta} {
		g.expect(t, underUnit, 0)
	}
	w.alpha.until(t, "unum nodes | grep -q witness && unum status --healthy && ! unum status | grep few-voters")
	w.alpha.must(t, "install -d -o ana /unum/ana")
}

func (w *world) doctor(t *testing.T) {
	w.beta.must(t, asAna+"unum doctor", "ok      runc", "ok      lab-tc", "ok      device-number", "ok      lab-mkfs.ext4", "ok      cgroups", "ok      criu:", "ok      service")
	w.beta.must(t, "unum doctor", append(debian.doctor, "ok      kernel-names", "ok      kernel-restart")...) // only root can probe FUSE
}

// names: the kernel caches names, and a recall expires them.
func (w *world) names(t *testing.T) {
	w.alpha.must(t, "mkdir -p /unum/names/a/b; touch /unum/names/a/b/f")
	var calls, requests, seconds float64
	for range 3 { // /unum is not cached for some seconds after another node has used it
		out := w.alpha.must(t, python(t, "stats.py", "/unum/names/a/b/f"))
		if _, err := fmt.Sscan(out, &calls, &requests, &seconds); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		t.Logf("%.0f stat calls in %.1f s made %.0f requests, %.4f each", calls, seconds, requests, requests/calls)
	}
	if requests > calls/20 {
		t.Error("a repeated stat is not served from the kernel's cache")
	}
	// The old name is in constant use until the other node's rename has returned. A recall must not detach the mount.
	w.alpha.must(t, "mkdir /unum/names/a/b/m; mount -t tmpfs none /unum/names/a/b/m")
	job := w.alpha.detach(t, "--on alpha", "touch watching; until test -e renamed; do test -e /unum/names/a/b/f; done; ! test -e /unum/names/a/b/f")
	w.beta.until(t, "test -e /unum/ana/watching")
	w.beta.must(t, "mv /unum/names/a/b/f /unum/names/a/b/g; : > /unum/ana/renamed")
	w.alpha.must(t, "umount /unum/names/a/b/m; unum wait "+job)
}

// systemctl: package scripts restart services this way, and exit with 0 if they cannot.
func (w *world) systemctl(t *testing.T) {
	const pid = "systemctl show -P MainPID ssh"
	before := w.beta.must(t, pid)
	w.alpha.must(t, "cd /; unum run --on beta sh -c 'systemctl is-active ssh && deb-systemd-invoke restart ssh.service'", "active")
	if after := w.beta.must(t, pid); after == before {
		t.Errorf("sshd was not restarted: it is still process %s", after)
	}
}

// detach starts a script as ana's job in /unum/ana.
func (g *guest) detach(t *testing.T, flags, script string) string {
	t.Helper()
	return g.must(t, "cd /unum/ana; "+asAna+"unum run --detach "+flags+" sh -c '"+script+"'")
}

// sqlite: SQLite tells files apart by device and inode. If a move changed the device, a second
// connection would not exclude the first, and committed rows would vanish.
func (w *world) sqlite(t *testing.T) {
	script := "pragma journal_mode=wal;\ncreate table t(x);\n.shell touch ready; until test -e go; do sleep 5; done\n" +
		strings.Repeat("insert into t values(1);\n.connection 1\n.open x.db\ninsert into t values(1);\n.connection 0\n.connection close 1\n", 10)
	w.alpha.must(t, "cat > /unum/ana/rows.sql <<'END'\n"+script+"END")
	job := w.alpha.detach(t, "--on alpha", "exec sqlite3 -bail x.db < rows.sql")
	w.alpha.until(t, "test -e /unum/ana/ready")
	w.alpha.must(t, "unum migrate "+job+" beta")
	w.alpha.must(t, "touch /unum/ana/go; unum wait "+job)
	if rows := w.alpha.must(t, "sqlite3 /unum/ana/x.db 'select count(*) from t'"); rows != "20" {
		t.Errorf("%s of 20 committed rows", rows)
	}
	if a, b := w.alpha.must(t, "stat -c %d /unum"), w.beta.must(t, "stat -c %d /unum"); a != b {
		t.Errorf("/unum is device %s on alpha and %s on beta", a, b)
	}
}

// tail: tail -F checks the device of an idle log at intervals. If a move changed the device, tail would
// print the log again. The flags make it check many times between the move and the second line.
func (w *world) tail(t *testing.T) {
	job := w.alpha.detach(t, "--on alpha", "echo one > log; tail -F -s 0.2 --max-unchanged-stats=1 log > seen 2>&1 & "+
		"until test -e log.moved; do sleep 2; done; sleep 5; echo two >> log; until grep -q two seen; do sleep 2; done; kill $!")
	w.alpha.until(t, "grep -q one /unum/ana/seen")
	if out := w.alpha.must(t, "unum migrate "+job+" beta 2>&1"); strings.Contains(out, "device number") {
		t.Errorf("migrate warns: %s", out)
	}
	w.alpha.must(t, "touch /unum/ana/log.moved; unum wait "+job)
	if seen := w.alpha.must(t, "cat /unum/ana/seen"); seen != "one\ntwo" {
		t.Errorf("tail has printed %q", seen)
	}
}

// memory: a job that takes all memory dies alone, and is told why.
func (w *world) memory(t *testing.T) {
	daemon := w.beta.must(t, "cat /run/unum/unum.pid")
	other := w.alpha.detach(t, "--on beta", "until test -e /tmp/fed; do sleep 2; done; cat /proc/self/oom_score_adj")
	hog := w.alpha.detach(t, "--on beta", "exec tail /dev/zero")
	w.alpha.expect(t, "unum wait "+hog, 137, ": out of memory")
	w.beta.must(t, "touch /tmp/fed; test $(cat /run/unum/unum.pid) = "+daemon+"; cat /proc/"+daemon+"/oom_score_adj", "-900")
	if score := w.alpha.must(t, "unum wait "+other+"; unum logs "+other); score != "0" {
		t.Errorf("a job's OOM score adjustment is %s", score)
	}
	w.beta.must(t, "dmesg", "Memory cgroup out of memory") // the machine itself never ran out
}

// cpu: the administrator's limit reaches the jobs and not the daemon, and placement sees it.
func (w *world) cpu(t *testing.T) {
	w.beta.must(t, "systemctl set-property --runtime unum-jobs CPUQuota=25% MemoryMax=300M")
	defer w.beta.must(t, "systemctl set-property --runtime unum-jobs CPUQuota= MemoryMax=")
	job := w.beta.must(t, "cd /; nice -n 19 unum run --detach --on beta sh -c 'echo $(cut -d: -f3 /proc/self/cgroup); while :; do :; done'")
	defer w.beta.run("unum kill " + job + "; unum wait " + job)
	w.beta.until(t, "unum logs "+job+" | grep -q ^/unum-jobs.service/")
	w.beta.must(t, "cd /sys/fs/cgroup$(unum logs "+job+"); cat cgroup.controllers cpu.weight.nice", "cpu memory pids\n19")
	w.beta.until(t, "grep -q '^nr_throttled [1-9]' /sys/fs/cgroup/unum-jobs.service/cpu.stat")
	w.beta.must(t, "cd /sys/fs/cgroup$(cut -d: -f3 /proc/$(cat /run/unum/unum.pid)/cgroup); cat cpu.max cpu.weight", "max 100000\n1000")
	w.alpha.until(t, `unum nodes --json | tr -d ' \n' | grep '"cpus":0.25,'`)
}

// limits: a job's own limits hold, and cached files do not count.
func (w *world) limits(t *testing.T) {
	const ana = "cd /unum/ana; " + asAna
	submit := func(flags, script string) string {
		t.Helper()
		return w.alpha.must(t, ana+"unum submit "+flags+" sh -c '"+script+"' 2>/dev/null")
	}
	// The script would exit 0, and the node has the memory.
	const hog = "head -c 200M /dev/zero | tail; exit 0"
	w.alpha.expect(t, "unum wait "+submit("--mem 64MiB", hog), 137, "asked for")
	w.alpha.expect(t, ana+"unum run --limit --mem 64MiB sh -c '"+hog+"'", 137, "asked for")
	w.alpha.must(t, "unum wait "+submit("--mem 32MiB", "head -c 64M /dev/zero > big && cat big > /dev/null && rm big"))
	w.alpha.expect(t, "unum wait "+submit("--time 5s", "sleep 600"), 124)

	// A job that does not see its quota take effect runs into its time limit.
	const spin = `cd /sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup); grep -x "10000 100000" cpu.max && until grep -q "^nr_throttled [1-9]" cpu.stat; do :; done`
	w.alpha.must(t, "unum wait "+submit("--cpus 0.1 --time 3m", spin))
	w.alpha.must(t, ana+"unum run --limit --cpus 0.1 --timeout 3m sh -c '"+spin+"'")
}

// counter starts ana's job that appends 1, 2, ... to a file, ignoring errors, until finish.
func (g *guest) counter(t *testing.T, on *guest, name string) string {
	t.Helper()
	job := g.detach(t, "--on "+on.name, fmt.Sprintf("i=0; until test -e %[1]s.stop; do i=$((i+1)); echo $i >> %[1]s; sleep 3; done; echo $i", name))
	g.until(t, "test -s /unum/ana/"+name)
	return job
}

// finish ends a counter, which must have moved to g and written every number.
func (g *guest) finish(t *testing.T, job, name string) {
	t.Helper()
	g.must(t, "unum why "+job+"; unum ps; pgrep -f 'sh -c i=0.*"+name+"[.]stop'")
	g.must(t, fmt.Sprintf("cd /unum/ana; touch %[1]s.stop; unum wait %[2]s; seq $(unum logs %[2]s) | diff - %[1]s", name, job))
}

// local starts root's job for this machine, which no drain moves.
func (g *guest) local(t *testing.T, script string) string {
	t.Helper()
	return g.must(t, "cd /; unum run --detach --on "+g.name+" sh -c '"+script+"'")
}

func (w *world) restart(t *testing.T) { w.outlives(t, "restart", "systemctl restart unum") }

// roll: the daemon has systemd restart it, also when the command runs on its own node.
func (w *world) roll(t *testing.T) { w.outlives(t, "roll", "unum upgrade roll --force --wait 4m .") }

// outlives: a job keeps its open file while a command replaces the daemon.
func (w *world) outlives(t *testing.T, name, command string) {
	file := "/unum/" + name
	job := w.beta.local(t, "exec > "+file+"; echo before; sync "+file+"; touch /tmp/"+name+"; while test -e /tmp/"+name+"; do sleep 2; done; echo after")
	w.beta.until(t, "test -e /tmp/"+name)
	old := w.beta.must(t, "cat /run/unum/unum.pid")
	w.beta.must(t, command)
	w.beta.until(t, "test $(cat /run/unum/unum.pid) != "+old+" && unum status --healthy && "+underUnit)
	w.beta.must(t, "rm /tmp/"+name+"; unum wait "+job)
	w.alpha.must(t, "cat "+file, "before\nafter")
}

func (w *world) crash(t *testing.T) { w.outlives(t, "crash", "kill -KILL $(cat /run/unum/unum.pid)") }

// oneTimeFlag: --without reaches the daemon once, and its refusal leaves the unit as it was.
func (w *world) oneTimeFlag(t *testing.T) {
	w.beta.must(t, "unum down")
	w.beta.expect(t, "touch /unum/below", 1, "Operation not permitted")
	w.beta.expect(t, "unum up -d --wait 4m --without n9", 125, "the daemon exited before it was healthy", "n9")
	w.beta.must(t, "test ! -e /run/unum/start.json; systemctl is-enabled unum; systemctl cat unum", "place=attic")
}

// shutdownByHand: a daemon in a login session says that it is, keeps the unit from looping, and drains too.
func (w *world) shutdownByHand(t *testing.T) {
	w.beta.must(t, "unum down || true; /opt/unum up -d --wait 4m --log-file /dev/console", "without systemd's unit", "runs /usr/bin/unum, not /opt/unum")
	w.beta.must(t, "systemctl reset-failed unum") // a unit that was stopped between two starts keeps its NRestarts
	w.beta.expect(t, "systemctl start unum", 1)
	w.beta.must(t, "systemctl show -p ActiveState,NRestarts unum", "ActiveState=failed", "NRestarts=0")
	job := w.alpha.counter(t, w.beta, "hand")
	w.beta.powerOff(t)
	w.alpha.finish(t, job, "hand")
}

// bootAlone: the boot finishes without a majority, and the node comes back with its flags.
func (w *world) bootAlone(t *testing.T) {
	w.beta.powerOff(t) // unless it is off already
	func() {
		for _, p := range []*os.Process{w.alpha.qemu, w.witness} {
			p.Signal(syscall.SIGSTOP)
			defer p.Signal(syscall.SIGCONT)
		}
		w.beta.boot(t)
		w.beta.must(t, "systemctl is-system-running --wait || systemctl --failed; systemctl is-active multi-user.target unum; "+underUnit)
		w.beta.expect(t, "unum status --healthy", 125, "no leader")
	}()
	w.beta.until(t, "unum status --healthy && ! unum nodes | grep drained")
	w.beta.must(t, "unum config", "place=attic")
	w.alpha.until(t, "unum status --healthy")
}

func (w *world) shutdown(t *testing.T) {
	job := w.beta.counter(t, w.alpha, "unit")
	w.alpha.powerOff(t)
	w.beta.finish(t, job, "unit")
}

// purge leaves no job, whether it ran or was paused, and no unit.
func (w *world) purge(t *testing.T) {
	w.beta.local(t, "exec sleep 1003")
	w.beta.must(t, "dpkg --purge unum", "its jobs move to other nodes, or are killed", "unum remove", "is kept in /var/lib/unum")
	w.beta.expect(t, "pgrep -af '^(unum|sleep (1003|infinity))' || find /etc/systemd /sys/fs/cgroup -name 'unum*.service*' | grep .", 1)
	w.beta.must(t, "touch /unum/below && rm /unum/below")
}

// container: a node whose top control group has processes, as in a privileged container.
func (w *world) container(t *testing.T) {
	w.beta.must(t, `mkdir /sys/fs/cgroup/box; echo 600M > /sys/fs/cgroup/box/memory.max; echo $$ > /sys/fs/cgroup/box/cgroup.procs
		exec unshare --cgroup --net --mount sh -ec '
		ip link set lo up; mount -t tmpfs none /run; umount /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup; cd /
		/opt/unum up -d --wait 4m --dir /srv/box --addr 127.0.0.1:7400
		trap "/opt/unum down" EXIT
		cat /sys/fs/cgroup/cgroup.type
		/opt/unum wait $(/opt/unum run --detach tail /dev/zero) || echo code $?'`,
		"systemd does not run here", "\ndomain\n", ": out of memory", "code 137")
}

// lab: a lab's node has controllers too, also after its next boot.
func (w *world) lab(t *testing.T) {
	defer w.beta.must(t, "/opt/unum lab down; test ! -e /sys/fs/cgroup/unum-lab")
	const controllers = `/opt/unum lab exec n1 -- unum run sh -c 'cat /sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)/cgroup.controllers'`
	w.beta.must(t, "cd /; /opt/unum lab up --nodes 1 --disk-size 1G --timeout 4m; "+controllers, "cpu memory pids")
	w.beta.must(t, "cd /; /opt/unum lab kill n1; /opt/unum lab start n1")
	w.beta.until(t, "cd /; "+controllers+" | grep 'cpu memory pids'")
}
