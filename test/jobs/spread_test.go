package jobs

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Which node is the cheapest depends on the machine's load. With these flags, the job runs on n1, and its children do not.
const away = "unum run --on n1 --not-on n1 --spread "

// spreadLab is a lab whose scripts run on n1 as an ordinary user, with bash and a small environment.
type spreadLab struct{ *harness.Cluster }

func upForSpread(t *testing.T, nodes int) spreadLab {
	t.Helper()
	c := harness.Up(t, nodes, "--resources", "cpus=2,mem=2GiB")
	for n := 1; n <= nodes; n++ {
		c.InstallCommands(fmt.Sprint("n", n))
	}
	c.Must("n1", "mkdir -m 1777 /unum/q /unum/term /tmp/home; cp UNUM /tmp/home/unum") // a variable that names /run, or a mount below /tmp, would keep the children at home
	ready := "unum run --not-on n1 echo ready"
	if nodes == 3 {
		ready = "unum run --on n2 unum run --not-on n2,n3 true && unum run --not-on n1,n2 true && unum run --not-on n1,n3 echo ready"
	}
	c.QUntil("n1", ready, "ready")
	return spreadLab{c}
}

func (c spreadLab) in(t *testing.T) spreadLab { return spreadLab{c.In(t)} }

// asUser returns a command that runs a script with the given user ID.
func asUser(uid int, script string) string {
	return harness.AsUser(uid) + `env -i PATH=/tmp/home:/usr/bin:/bin HOME=/tmp/home bash -c "$(cat <<'SCRIPT'` + "\nset -eo pipefail\n" + script + "\nSCRIPT\n)\" </dev/null"
}

const spreadUser = 4002

func (c spreadLab) bash(script string) string {
	c.T.Helper()
	return c.Q("n1", asUser(spreadUser, script))
}

func (c spreadLab) want(script, want string) {
	c.T.Helper()
	if got := c.bash(script); got != want {
		c.T.Errorf("%s\nprinted %q, want %q", script, got, want)
	}
}

// jobVariable is the job's ID in a shell, without the word that the harness replaces.
const jobVariable = `$(printenv UNU''M_JOB)`

// spread runs a script in a job with the given command line, and returns its output and what unum why says of its children.
func (c spreadLab) spread(run, script string) (out, why string) {
	c.T.Helper()
	all := c.bash("cat > /tmp/script <<'JOB'\necho " + jobVariable + " > /tmp/job\n" + script + "\nJOB\n" +
		run + ` -- bash -eo pipefail /tmp/script; echo ====; unum why $(cat /tmp/job) | grep '^  *[0-9]' || true`)
	out, why, _ = strings.Cut(all, "====")
	return strings.TrimSuffix(out, "\n"), why
}

var countLine = regexp.MustCompile(`(?m)^ *(\d+) \S+ on (n\d)`)

// countsByNode sums the lines of unum why.
func countsByNode(why string) map[string]int {
	counts := map[string]int{}
	for _, m := range countLine.FindAllStringSubmatch(why, -1) {
		var n int
		fmt.Sscan(m[1], &n)
		counts[m[2]] += n
	}
	return counts
}

// likeLocal checks that a script prints the same with and without --spread, and that all children have run elsewhere.
func (c spreadLab) likeLocal(programs, script string) {
	c.T.Helper()
	out, why := c.spread(away+programs, script)
	if local := c.bash("bash -eo pipefail /tmp/script"); out != local {
		c.T.Errorf("%s\nprints %q, but %q without --spread", script, out, local)
	}
	if n := countsByNode(why); n["n1"] > 0 || n["n2"]+n["n3"] == 0 {
		c.T.Errorf("%s\ndid not run its children on other nodes:%s", script, why)
	}
}

// TestSpreadOnTwoNodes is short enough for emulated kernels. It uses the filter, the replacement of a program, the job's files,
// the spool and a further pipe.
func TestSpreadOnTwoNodes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	upForSpread(t, 2).likeLocal("sh", `cd /tmp; for i in 1 2; do echo $i > in; sh -c 'cat; rm in; cp /bin/echo new' < in > out; ./new $(cat out); done
		seq 3 | sh -c 'paste - $0; exit 7' <(seq 4 6) || echo $?`)
}

func TestSpreadChildIsOrdinary(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	testenv.Program(t, "/usr/bin/python3")
	testenv.Program(t, "make")
	t.Parallel()
	lab := upForSpread(t, 3)
	lab.bash(`ln -s /usr/bin/uname /tmp/alias; printf '#!/bin/sh -e\necho "$0" "$@"\n' > /tmp/tool; chmod +x /tmp/tool; seq 400000 > /tmp/numbers`)
	for _, x := range []struct{ name, programs, script string }{
		{"any path", "uname", `uname; /bin/uname; (cd /usr/bin; ./uname); /tmp/alias; env -i /usr/lib/../bin/uname`},
		{"the file is unchanged", "cksum", `cksum /usr/bin/cksum; stat -c '%s %Y' /usr/bin/cksum`},
		{"script", "tool", `/tmp/tool a 'b c' ''; cd /tmp; ./tool /tmp/tool`},
		{"own names", "python3", `(exec -a other python3 -c 'import os; print(os.readlink("/proc/self/exe"), open("/proc/self/cmdline").read()[:5])')`},
		{"surroundings", "sh", `umask 027; ulimit -n 300 -s 4000; trap '' PIPE USR1; cd /tmp/home
			nice -n 3 sh -c 'umask; ulimit -n; ulimit -s; nice; id -u; pwd; grep SigIgn /proc/self/status | tail -c 8'; env -i A=$'\xff' /bin/sh -c env | od -c`}, // make leaves signal 32 ignored for the test, but not for a job
		{"files of the job's node", "sh", `cd /tmp; for i in 1 2 3; do echo $i > in; sh -c 'cat in > out; rm in'; cat out; ls in 2>&1 || true; done`},
		{"input follows files", "sh", `cd /tmp; coproc sh -c 'while read name; do read text < $name; echo $text; done'
			for i in $(seq 100); do echo $i > in; echo in >&${COPROC[1]}; read text <&${COPROC[0]}; echo $text; done`},
		{"the end of input follows files", "sh", `cd /tmp; for i in $(seq 40); do echo old > in; rm -f go; mkfifo go
			{ read < go; echo $i > in; } | sh -c 'read a < in; echo; read a; read a < in; echo $a' | { read; echo > go; cat; }; done`},
		{"a written program is closed", "cp,flock", `cd /tmp; cp /usr/bin/flock locker; for i in $(seq 20); do cp /bin/echo new; ./new $i; flock new true; /tmp/locker -n new true; done`},
		{"stop and continue", "sh", `python3 -c '
import os, signal, subprocess
p = subprocess.Popen(["sh", "-c", "echo; read a; echo $a"], stdin=subprocess.PIPE, stdout=subprocess.PIPE); p.stdout.readline()
for s in signal.SIGTSTP, signal.SIGSTOP:
    p.send_signal(s); print(os.WSTOPSIG(os.waitpid(p.pid, os.WUNTRACED)[1])); p.send_signal(signal.SIGCONT)
print(p.communicate(b"on\n"), p.returncode)'`},
		{"a signal ends a child whose output nobody reads", "seq", `python3 -c '
import subprocess
for last in "70000", "1000000000":
    p = subprocess.Popen(["seq", last], stdout=subprocess.PIPE)
    p.stdout.readline(); p.terminate(); print(p.wait(60))'`},
		{"two descriptors of one pipe", "sh", `seq 4 | sh -c 'for i in $(seq 300); do echo a; echo b >&3; echo c >&4; done; read x; read y <&5; echo $x $y' 3>&1 4>&1 5<&0 | cksum
			{ sh -c 'for i in $(seq 300); do echo a >&3; echo b >&4; done' > /dev/null; } 3>&1 4>&1 | cksum`},
		{"position in an output file", "python3", `{ echo head; python3 -c 'import os; print(os.lseek(1, 0, 1), os.fstat(1).st_size, flush=True); os.pwrite(1, b"x", 6)'; } > /tmp/out; cat /tmp/out`},
		{"failure with background work", "sh", `sh -c '{ while kill -0 $$; do :; done 2> /dev/null; sleep 0.2; echo late; } & exit 1' | cat || echo $?`},
		{"exit status", "sh", `python3 -c '
import subprocess
for s in "exit 7", "exit 139", "kill -SEGV $$", "kill -TERM $$", "kill -KILL $$": print(subprocess.call(["sh", "-c", s]))'`},
		{"signals", "sh", `python3 -c '
import subprocess, signal
for s in signal.SIGTERM, signal.SIGUSR1, signal.SIGALRM, signal.SIGRTMIN + 3:
    p = subprocess.Popen(["sh", "-c", "trap \"exit 9\" %d; echo; while :; do :; done" % s], stdout=subprocess.PIPE)
    p.stdout.readline(); p.send_signal(s); print(p.wait())'`},
		{"streams", "cat,seq", `seq 300000 | cat | cksum; cat /none 2>&1 || echo $?; seq 1000000000 | head -1 || echo $?`},
		{"unread input stays", "head", `cat /tmp/numbers | { head -c 1000000 | cksum; cksum; }; { head -n 2; head -n 1; wc -l; } < /tmp/numbers`},
		{"seeking", "python3", `python3 -c 'import os; os.lseek(0, -7, 2); os.write(1, b"....." + os.read(0, 9)); os.pwrite(1, b"ab", 1)' < /tmp/numbers > /tmp/out; cat /tmp/out`},
		{"shared output file", "seq", `{ echo a; seq 3; echo b; } > /tmp/out; seq 2 >> /tmp/out; seq 1 >> /tmp/out 2>&1; cat /tmp/out`},
		{"process substitution", "paste,tee", `paste <(seq 200000) <(seq 5 200004) | cksum; { seq 200000 | tee >(cksum >&3) > /dev/null; } 3>&1 | cat`},
		{"unread pipe stays", "sh", `{ sh -c 'read a <&5; echo $a'; sh -c :; cat <&5; } 5< <(seq 3)`},
		{"program starts itself", "sh", `sh -c 'f="[ \$1 = 0 ] && echo end || exec sh -c \"\$0\" \"\$0\" \$((\$1 - 1))"; sh -c "$f" "$f" 5'`},
	} {
		t.Run(x.name, func(t *testing.T) { lab.in(t).likeLocal(x.programs, x.script) })
	}

	t.Run("local fallback", func(t *testing.T) {
		c := lab.in(t)
		c.bash(`mkfifo /tmp/fifo; ln -s /dev/shm/new /tmp/dangling; echo -I/run/include > /tmp/inner; echo @/tmp/inner > /tmp/flags`)
		for _, x := range [][2]string{
			{`sh -c "$N" /dev/shm/x`, "cannot reach (/dev/shm/x)"},
			{`sh -c "$N" --out=/tmp/dangling`, "(/tmp/dangling)"},
			{`cd /tmp; sh -c "$N" fifo`, "(fifo)"},
			{`sh -c "$N" @/tmp/flags`, "/run/include in /tmp/inner"},
			{`DATA=/usr:/sys/x sh -c "$N"`, "/sys/x in $DATA"},
			{`cd /dev/shm; sh -c "$N"`, "the working directory"},
			{`mkdir /tmp/gone; cd /tmp/gone; rmdir ../gone; sh -c "$N" 2>/dev/null`, "removed working directory"},
			{`sh -c "$N" -march=native`, "network or processor"},
			{`sh -c "$N" 7< /tmp/numbers`, "7, which is /tmp/numbers"},
			{`echo > /tmp/short; { rm /tmp/short; sh -c "$N"; } < /tmp/short`, "0, which is /tmp/short (deleted)"},
			{`sh -c "$N" /tmp/own > /tmp/own; cat /tmp/own`, "their own output (/tmp/own)"},
			{`sh -c "$N" <&-`, "descriptor 0 is closed"},
			{`ulimit -v 100000; sh -c "$N"`, "ulimit -v"},
			{`setpriv --no-new-privs sh -c "$N"`, "sandbox (no_new_privs)"},
		} {
			if out, why := c.spread(away+"sh", "N='uname -n'\n"+x[0]); out != "n1" || !strings.Contains(why, x[1]) {
				t.Errorf("%s ran on %s, want n1 and %q in:%s", x[0], out, x[1], why)
			}
		}
		// A child that stays is the program itself, with the signals that its parent has left it.
		const stays = `trap '' PIPE TERM; python3 -c 'import os; print(os.readlink("/proc/self/exe"), os.listdir("/proc/self/fd"))' /sys
			grep -h 'Sig[IB]' /proc/self/status /sys/kernel/uevent_seqnum; ulimit -Sn 500; sh -c 'ulimit -n' /sys`
		plain, _ := c.spread("unum run --on n1", stays)
		if out, why := c.spread(away+"python3,grep,sh", stays); out != plain || countsByNode(why)["n1"] != 3 {
			t.Errorf("children that stay print %q, want %q:%s", out, plain, why)
		}
	})

	t.Run("background work is no success", func(t *testing.T) {
		if out, _ := lab.in(t).spread(away+"sh", `sh -c 'sleep 600 &' 2>&1 || echo $?`); !strings.Contains(out, "background processes") || !strings.HasSuffix(out, "125") {
			t.Errorf("a child that leaves a process behind prints %q", out)
		}
	})

	t.Run("what cannot be the same is no success", func(t *testing.T) {
		for _, x := range [][2]string{
			{`{ echo head; python3 -c 'import os; os.pwrite(1, b"x", 0)'; } 2>&1 > /tmp/out || echo $?`, "earlier part of its output file"},
			{`cd /tmp; rm -f begun go; exec < numbers; sh -c 'read a; touch begun; until [ -e go ]; do sleep 0.05; done' <&0 2>&1 &
				until [ -e begun ]; do sleep 0.05; done; read a; touch go; wait $! || echo $?`, "another process has read"},
		} {
			if out, _ := lab.in(t).spread(away+"sh,python3", x[0]); !strings.Contains(out, x[1]) || !strings.HasSuffix(out, "125") {
				t.Errorf("%s prints %q", x[0], out)
			}
		}
	})

	t.Run("job server", func(t *testing.T) {
		c := lab.in(t)
		// The two targets wait for each other, so the inner make needs a token of the outer one, which warns if it loses one.
		c.bash(`printf 'all: a b\na b: ; @touch $@.on; until [ -e a.on -a -e b.on ]; do sleep 0.05; done; uname -n\n' > inner.mk
			printf 'all: ; +@rm -f *.on; $(RUN) make -s -f inner.mk\n' > outer.mk`)
		c.want(`make -s -j2 -f outer.mk RUN='unum run --on n2' 2>&1`, "n2\nn2")
		c.want(`unum run --on n1 --not-on n1,n2 --spread make -- make -s -j2 -f outer.mk 2>&1`, "n3\nn3")
	})

	t.Run("pipes of plain unum run", func(t *testing.T) {
		c := lab.in(t)
		c.want(`unum run --on n2 cmp <(seq 300000) <(seq 300000) && echo same`, "same")
		c.want(`unum run --on n2 head -1 <(yes)`, "y")
		c.want(`unum run --on n2 sh -c 'seq 300000 >&3' 3>&1 | wc -l`, "300000")
		c.want(`unum run --on n2 sh -c 'seq 300000 >&3' 3>&1 > /dev/null | wc -l`, "300000")
	})

	t.Run("auto", func(t *testing.T) {
		c := lab.in(t)
		const work = `for i in 1 2 3; do sh -c 'python3 -c "import os, time
while time.process_time() < 0.3: pass
print(os.uname()[1])"; true'; done`
		if out, _ := c.spread("exec 2>&1; "+away+"auto", work); !strings.Contains(out, "chose no program") || strings.Count(out, "\nn1") != 3 {
			t.Errorf("the first run prints %q", out)
		}
		if out, why := c.spread("exec 2>&1; "+away+"auto", work); !regexp.MustCompile(`^unum: --spread auto chose python3 \(0.\d s\)(\nn[23]){3}$`).MatchString(out) {
			t.Errorf("the second run prints %q:%s", out, why)
		}
	})
}

func TestSpreadChildrenBelongToTheirJob(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	testenv.Program(t, "/usr/bin/python3")
	t.Parallel()
	lab := upForSpread(t, 3)
	const sleepers = "unum ps --processes | grep -c ' n[23] .*sleep 60[0-9]$'"

	lab.Step("ps and kill", func(c *harness.Cluster) {
		id := spreadLab{c}.bash(away + `sleep --detach -- sh -c 'sleep 601 & sleep 602; echo $?; wait'`)
		c.QUntil("n2", "unum ps "+id+" | grep -c ' n[23] .*  sleep 60[12]$'", "2")
		c.QFails("n1", "unum migrate "+id+" n2", 1, "it spreads programs")
		c.Q("n3", "unum kill --pid $(unum ps "+id+" | awk '$2 != \"n1\" && /sleep 602$/ { print $3 }') "+id)
		c.QUntil("n1", "unum logs "+id+" 2>/dev/null", "143")
		c.QFails("n2", "unum kill -9 "+id+" && unum wait "+id, 137)
		c.QUntil("n1", sleepers, "0")
	})

	lab.Step("accounts", func(c *harness.Cluster) {
		spreadLab{c}.bash(`id=$(` + away + `python3 --detach -- sh -c 'for i in 1 2; do python3 -c "import time
while time.process_time() < 1: pass"; done'); unum wait $id`)
		// The parent has the two seconds, and the children do not have them again.
		c.QUntil("n1", "unum ps --all | awk '/python3/ && $4 == \"exited\" { print int($6) }' | xargs", "2 0 0")
	})

	lab.Step("Ctrl-C", func(c *harness.Cluster) {
		s := c.OpenTerminal(c.T, "n1", "env -i PATH=/usr/bin UNUM run --on n1 --not-on n1 --spread ")
		s.Begin(`RUN sleep -- sh -c 'seq 600 603 | xargs -P 4 -n 1 sleep; echo went on'`)
		c.QUntil("n1", sleepers, "4")
		s.Type("\x03")
		if code := s.ExpectMatch(harness.Prompt)[1]; code != "130" {
			c.T.Errorf("the exit code is %s", code)
		}
		c.QUntil("n1", sleepers, "0")
		if out := s.Do(`RUN uname -- sh -c 'uname -n; uname -n </dev/null'`); !regexp.MustCompile(`n1\s+n[23]`).MatchString(out) {
			c.T.Errorf("children with and without a terminal as input print %q", out)
		}
	})

	lab.Step("allocation", func(c *harness.Cluster) {
		// Each child on the other node holds a directory for a moment. The job has one CPU there, so none may find it taken.
		out := spreadLab{c}.bash(`cat > child <<'END'
#!/bin/sh -e
[ $(uname -n) = $1 ] || { mkdir busy; sleep 0.2; rmdir busy; }
uname -n
END
chmod +x child
unum submit --wait --nodes 2 --cpus 1 --spread child --out nodes -- sh -c 'printenv UNU''M_NODES; seq 12 | xargs -P 3 -I{} ./child $(uname -n)' > gang
head -1 nodes | tr , '\n' | sort | xargs; tail -n +2 nodes | sort -u | xargs
unum submit --wait --spread uname --out nodes -- sh -c 'printenv UNU''M_NODES; uname -n' >/dev/null; uniq nodes | wc -l`)
		if !strings.Contains(c.Q("n3", "unum why $(cat gang)"), "allocation had no free CPU") {
			c.T.Error("unum why does not count the children of a queued job")
		}
		if lines := strings.Split(out, "\n"); len(lines) != 3 || lines[0] != lines[1] || lines[2] != "1" {
			c.T.Errorf("the job's nodes, its children's nodes, and the number of nodes of a job with one are:\n%s\n%s", out, c.Q("n1", "unum why $(cat gang)"))
		}
	})

	lab.Step("a daemon restarts", func(c *harness.Cluster) {
		// The children outlive the daemons of both nodes, and the job can start further ones afterwards.
		id := spreadLab{c}.bash(`unum run --on n1 --not-on n1,n3 --spread dash --detach -- bash -ec '
			dash -c "touch waits; until [ -e restarted ]; do sleep 0.1; done; uname -n"; dash -c "uname -n"'`)
		c.QUntil("n1", "ls waits", "waits")
		c.Lab("restart", "n1")
		c.Lab("restart", "n2")
		c.QUntil("n1", "unum run --not-on n1,n3 touch restarted && unum wait "+id+" && unum logs "+id+" 2>/dev/null | xargs", "n2 n2")
	})

	lab.Step("a node dies", func(c *harness.Cluster) {
		c.Q("n1", "unum patience 0")
		id := spreadLab{c}.bash(`unum run --on n1 --not-on n1,n2 --spread sh --detach -- bash -c '
			c="echo part; touch begun.\$0; sleep 600"
			{ sh -c "$c" 1 > /tmp/file; echo $?; } & { sh -c "$c" 2; echo $? >&3; } 3>&1 > >(cat > /dev/null) & { sh -c "exec >&4; $c" 3 4> >(cat > /dev/null); echo $?; } &
			wait $(jobs -p); sh -c "uname -n"'`)
		c.QUntil("n1", "ls begun.* | wc -l", "3")
		c.Lab("kill", "n3")
		c.QUntil("n1", "unum wait "+id+" && unum logs "+id+" 2>/dev/null | xargs", "125 125 125 n1")
	})
}

// TestSpreadFiveHundredChildren runs alone, because it would starve other clusters.
func TestSpreadFiveHundredChildren(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	c := upForSpread(t, 3)
	// No child can end before the gate opens, which it does when all have begun.
	id := c.bash(`mkdir begun; ` + away + `dash --detach -- bash -c 'exec 3< <(until [ -e open ]; do sleep 0.2; done)
		for i in $(seq 500); do dash -c ": > begun/$i; read end; echo $i" <&3 3<&- & pids="$pids $!"; done
		for pid in $pids; do wait $pid || exit; done'`)
	c.QUntil("n1", "ls begun | wc -l", "500")
	c.bash("unum ps > /dev/null; touch open") // the user can still reach the daemon
	c.QUntil("n1", "unum wait "+id+" && unum logs "+id+" | sort -n | cksum", c.Q("n1", "seq 500 | cksum"))
	if n := countsByNode(c.Q("n1", "unum why "+id)); n["n2"] == 0 || n["n3"] == 0 || n["n1"]+n["n2"]+n["n3"] > 500 {
		t.Errorf("the children ran on %v", n)
	}
}

// sources writes a C program of 24 files with a Makefile and a Ninja file, a Cargo workspace of 12 libraries, and 24 inputs.
const sources = `for i in $(seq 24); do
	printf '#include <stdio.h>\n#include "common.h"\nint f%d(int x) { return printf("%%d\\n", x * K + %d); }\n' $i $i > f$i.c
	seq $i 60000 > $i.txt
	echo "build f$i.o: cc f$i.c" >> edges
done
echo '#define K 7' > common.h; echo 'int f9(int); int main(void) { return !f9(1); }' > main.c
printf 'prog: $(patsubst %%.c,%%.o,$(wildcard *.c)) ; $(CC) -o $@ $(sort $^)\n' > Makefile
printf 'rule cc\n  command = /usr/bin/gcc -O2 -MD -MF $out.d -c $in -o $out\n  depfile = $out.d\n  deps = gcc\nrule link\n  command = gcc -o $out @$out.rsp\n  rspfile = $out.rsp\n  rspfile_content = $in\n' > build.ninja
cat edges >> build.ninja; echo "build main.o: cc main.c" >> build.ninja; echo build prog: link main.o f{1..24}.o >> build.ninja
mkdir src; printf '[package]\nname = "prog"\nversion = "0.1.0"\n[dependencies]\n' > Cargo.toml
for i in $(seq 12); do
	mkdir -p l$i/src; printf '[package]\nname = "l%d"\nversion = "0.1.0"\n' $i > l$i/Cargo.toml
	echo "pub fn f() -> String { format!(\"{}\", $i) }" > l$i/src/lib.rs
	echo "l$i = { path = \"l$i\" }" >> Cargo.toml; echo "extern crate l$i;" >> src/main.rs
done
echo 'fn main() { println!("{}", l7::f()); }' >> src/main.rs`

// TestSpreadBuildsAndPipelines runs alone, because its compilers would starve other clusters.
func TestSpreadBuildsAndPipelines(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	for _, program := range []string{"gcc", "make", "ninja", "/usr/bin/cargo", "parallel", "/usr/bin/python3"} {
		testenv.Program(t, program)
	}
	lab := upForSpread(t, 3)
	// Under the default policy, other work on this machine decides which node is the cheapest.
	lab.Q("n1", "unum policy set round-robin")
	lab.bash("mkdir sources; cd sources\n" + sources)
	for _, x := range []struct{ name, programs, script string }{
		{"make", "gcc", `make -s -j6; ./prog; cksum prog *.o`},
		{"Ninja", "gcc", `ninja -j6 > /dev/null; ./prog; cksum prog *.o; ninja`},
		{"Cargo", "rustc", `cargo build -q --offline --release -j6; target/release/prog; cksum target/release/{prog,deps/*.rlib}`},
		{"xargs", "gzip", `ls *.txt | xargs -P 6 -n 1 gzip -9 -n; cksum *.gz`},
		{"GNU parallel", "sort", `parallel --will-cite -j6 -k sort -r ::: *.txt | cksum`},
		{"subprocess", "gzip", `python3 -c '
import concurrent.futures, hashlib, subprocess
def pack(i): return subprocess.run(["gzip", "-n"], input=open(f"{i}.txt", "rb").read(), capture_output=True, check=True).stdout
print(hashlib.sha256(b"".join(concurrent.futures.ThreadPoolExecutor(6).map(pack, range(1, 25)))).hexdigest())'`},
	} {
		t.Run(x.name, func(t *testing.T) {
			c := lab.in(t)
			out, why := c.spread("unum run --spread "+x.programs, "rm -rf work; cp -r sources work; cd work\n"+x.script)
			if local := c.bash("bash -eo pipefail /tmp/script"); out != local || out == "" {
				t.Errorf("the result is\n%s\nbut on one machine\n%s", out, local)
			}
			if n := countsByNode(why); n["n1"] == 0 || n["n2"] == 0 || n["n3"] == 0 || strings.Count(why, "because") != strings.Count(why, "the cheapest") {
				t.Errorf("the children did not run freely on all nodes:%s", why)
			}
		})
	}
}
