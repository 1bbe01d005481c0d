package files

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// sock runs testdata/sockets.py.
const sock = "/usr/bin/python3 /unum/sockets.py "

// prepareSockets adds sockets.py, and the users ana and bob, whose IDs on n1 are each other's on n2. Only ana is in the group crew.
func prepareSockets(nodes *harness.Cluster) harness.UserLab {
	t := nodes.T
	t.Helper()
	testenv.Program(t, "/usr/bin/python3")
	script, err := os.ReadFile("testdata/sockets.py")
	if err != nil {
		t.Fatal(err)
	}
	c := harness.UserLab{Cluster: nodes}
	for i, n := range []string{"n1", "n2"} {
		c.MustAs(n, fmt.Sprintf(`cp /etc/passwd /etc/group /run
			printf 'ana:x:%d:%[1]d::/:/bin/sh\nbob:x:%d:%[2]d::/:/bin/sh\n' >>/run/passwd
			printf 'ana:x:%[1]d:\nbob:x:%[2]d:\ncrew:x:%d:ana\n' >>/run/group
			mount --bind /run/passwd /etc/passwd; mount --bind /run/group /etc/group`, 5001+i, 5002-i, 5100+i))
		c.MustAs("ana@"+n, "UNUM run --on "+n+" true") // waits until the cluster knows the accounts
	}
	c.MustAs("n1", "chmod 1777 .; cat >sockets.py <<'END'\n"+string(script)+"END\nchmod 644 sockets.py")
	return c
}

func TestSockets(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := prepareSockets(harness.Up(t, 3))
	socketUsers(c)
	socketRefusals(c)
	socketOutages(c)
}

const anaCallsBob = "server 5001:5001 caller 5001:5001 groups [5001, 5100] sender 5001" // bob on n2, and ana on n1

func socketUsers(c harness.UserLab) {
	c.MustAs("bob@n1", "mkdir d; "+sock+"serve d/s")
	c.PrintsAs("ana@n1", sock+"who d/s", "server 5002:5002 caller 5001:5001 groups [5001, 5100] sender 5001")
	c.PrintsAs("ana@n2", "ls -l d >/dev/null; "+sock+"who d/s", anaCallsBob)
	c.PrintsAs("bob@n2", sock+"who d/s", "server 5001:5001 caller 5002:5002 groups [5002] sender 5002")
	c.PrintsAs("ana@n2", sock+"sum d/s", "True")
	c.PrintsAs("n2", "/usr/bin/python3 -c 'import os; print(os.listxattr(\"d/s\"))'; stat -c %t:%T d/s", "[] 0:0")

	c.MustAs("n1", "chown bob:crew d/s; chmod 060 d/s")
	c.ContainsAs("ana@n2", sock+"who d/s", "server 5001:5101 caller 5001:5001")
	c.PrintsAs("bob@n2", sock+"who d/s", "EACCES")
	c.MustAs("n1", "chmod 600 d/s")
	c.PrintsAs("ana@n2", sock+"who d/s", "EACCES")

	c.ContainsAs("bob@n2", "mv d/s d/moved; ln d/moved d/linked; "+sock+"who d/linked", "caller 5002:5002")
	c.PrintsAs("n2", "rm -r d; "+sock+"connect d/linked", "ENOENT")
}

// socketKeepsDescriptors checks that a descriptor reaches a server only from its own node. It returns the server's PID.
func socketKeepsDescriptors(c harness.UserLab) (pid string) {
	pid = c.MustAs("n1", sock+"serve s")
	c.PrintsAs("n1", sock+"pass s", "delivered")
	if got := c.MustAs("n2", sock+"pass s"); got != "EPERM" && got != "closed" { // the latter before Linux 6.16
		c.T.Errorf("passing a descriptor: %s", got)
	}
	return pid
}

func socketRefusals(c harness.UserLab) {
	pid := socketKeepsDescriptors(c)
	for _, kind := range []string{"dgram", "seqpacket"} {
		c.MustAs("n1", sock+"serve "+kind+" "+kind)
		c.PrintsAs("n1", sock+"connect "+kind+" "+kind, "connected")
		c.PrintsAs("n2", sock+"connect "+kind+" "+kind, "EPROTOTYPE")
	}

	c.MustAs("n1", "kill "+pid)
	c.AwaitAs("n1", sock+"connect s", "ECONNREFUSED")
	c.PrintsAs("n2", sock+"connect s", "ECONNREFUSED") // it has a bridge
	c.PrintsAs("n3", sock+"connect s", "ECONNREFUSED") // it has none
	c.MustAs("n2", "rm s; "+sock+"serve s")
	c.PrintsAs("n1", sock+"sum s", "True")
}

func socketOutages(c harness.UserLab) {
	hold := func() {
		c.MustAs("n1", "rm -f /run/held; "+sock+"hold far >/run/held 2>&1 &")
		c.AwaitAs("n1", "cat /run/held", "ready")
	}
	c.MustAs("n3", sock+"serve far")
	for _, n := range []string{"n3", "n1"} {
		hold()
		c.Lab("restart", n)
		c.AwaitAs("n1", "cat /run/held", "ready closed")
		c.PrintsAs("n1", sock+"sum far", "True")
	}

	// A slow node keeps its socket, and the connection waits for it.
	c.MustAs("n2", "stat far; UNUM patience 10m")
	c.Lab("pause", "n3")
	c.MustAs("n2", sock+"who far >/run/waited 2>&1 &")
	c.AwaitAs("n2", "cat /run/waited", "server 0:0")
	c.Lab("resume", "n3")
	c.AwaitAs("n2", "cat /run/waited", "caller 0:0")

	c.MustAs("n1", "UNUM patience 0")
	hold()
	c.Lab("kill", "n3")
	c.AwaitAs("n1", "cat /run/held", "ready closed")
	c.AwaitAs("n1", sock+"connect far", "ECONNREFUSED")
	c.MustAs("n1", "rm far; "+sock+"serve far")
	c.PrintsAs("n2", sock+"sum far", "True")
}

func TestSocketPrograms(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	for _, p := range []string{"ssh-agent", "gpg", "gpg-agent"} {
		testenv.Program(t, p)
	}
	testenv.CRIU(t, criu.Find)
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin") // the pattern is good
	if len(found) == 0 {
		testenv.Missing(t, "needs postgresql")
	}
	t.Parallel()
	c := prepareSockets(harness.Up(t, 2, "--clients", "1"))

	pg := "PATH=$PATH:" + found[len(found)-1] + "; "
	c.MustAs("ana@n1", pg+`mkdir pg; initdb -D /tmp/db -A peer --no-sync --locale=C --wal-segsize=1
		pg_ctl -D /tmp/db -w -l /tmp/db.log -o "-k /unum/pg -h ''" start`)
	psql := pg + "psql -XAt 'host=/unum/pg dbname=postgres user=ana requirepeer=ana' -c 'SELECT current_user'"
	c.PrintsAs("ana@n2", psql, "ana")
	c.FailsAs("bob@n2", psql, "Peer authentication failed")

	// The key is only in the agent's memory, unlocked by a passphrase that n2 is never given.
	gpg := "export GNUPGHOME=/unum/gnupg; "
	agent := c.MustAs("ana@n1", gpg+`mkdir -m 700 gnupg; echo s2k-count 65536 >gnupg/gpg-agent.conf
		gpg -q --batch --pinentry-mode loopback --passphrase word --quick-gen-key ana@example.org ed25519 2>/dev/null
		echo a | gpg --batch --pinentry-mode loopback --passphrase word --sign >/dev/null
		gpg-connect-agent 'getinfo pid' /bye`)
	c.ContainsAs("ana@n2", gpg+"echo b | gpg --batch --pinentry-mode error --sign | gpg --verify 2>&1", "Good signature")
	c.PrintsAs("ana@n2", gpg+"gpg-connect-agent 'getinfo pid' /bye", agent)
	c.MustAs("ana@n1", "kill -9 "+strings.Fields(agent)[1])
	c.AwaitAs("ana@n1", sock+"connect gnupg/S.gpg-agent", "ECONNREFUSED")
	c.ContainsAs("ana@n2", gpg+"gpg --list-secret-keys", "ana@example.org") // it replaces the stale socket

	c.MustAs("ana@n1", "ssh-agent -a /unum/agent")
	c.MustAs("ana@n2", "ssh-keygen -qt ed25519 -N '' -C shared-key -f key; SSH_AUTH_SOCK=/unum/agent ssh-add -q key")
	c.ContainsAs("ana@n1", "SSH_AUTH_SOCK=/unum/agent ssh-add -l", "shared-key")
	c.ContainsAs("ana@n1", "SSH_AUTH_SOCK=/unum/agent UNUM run --on n2 ssh-add -l", "shared-key")
	liveSocketStays(c)
	sshAgentFlag(c)
}

// liveSocketStays has a client and a transaction, which cannot reach an agent, try to replace its socket.
func liveSocketStays(c harness.UserLab) {
	c.MustAs("n1", "UNUM user add eva --uid 4001")
	c.Must("n3", "echo "+c.MustAs("n1", "UNUM user invite eva")+" | UNUM login")
	const gpg, ask = "export GNUPGHOME=/unum/shared; ", "gpg-connect-agent 'getinfo pid' /bye"
	agent := c.MustAs("n1", gpg+"mkdir -m 700 shared; gpgconf --launch gpg-agent; "+ask)
	c.MustAs("n1", "chmod -R a+rwX shared; touch shared/file")
	for node, in := range map[string]string{"n3": "", "n1": "UNUM tx ", "n2": "UNUM tx "} {
		c.FailsAs(node, in+"rm /unum/shared/S.gpg-agent", "busy")
		c.FailsAs(node, in+"mv /unum/shared/file /unum/shared/S.gpg-agent", "busy")
		c.FailsAs(node, gpg+in+"gpg-agent --daemon", "Address already in use")
	}
	c.PrintsAs("n2", gpg+ask, agent)
	c.MustAs("n1", "kill -9 "+strings.Fields(agent)[1])
	c.AwaitAs("n1", sock+"connect shared/S.gpg-agent", "ECONNREFUSED")
	c.MustAs("n3", "rm /unum/shared/S.gpg-agent")
	c.MustAs("n2", "UNUM tx rm /unum/shared/S.gpg-agent.ssh")
}

func sshAgentFlag(c harness.UserLab) {
	const agent = "export SSH_AUTH_SOCK=/tmp/agent; "
	c.MustAs("ana@n1", agent+"ssh-agent -a /tmp/agent; ssh-add -q key")
	c.FailsAs("ana@n1", agent+"UNUM run --on n2 ssh-add -l", "Could not open a connection")
	for _, n := range []string{"n1", "n2"} {
		c.ContainsAs("ana@n1", agent+"UNUM run --ssh-agent --on "+n+" ssh-add -l", "shared-key")
	}
	c.ContainsAs("ana@n1", "ln -s /tmp/agent link; SSH_AUTH_SOCK=/unum/link UNUM run --ssh-agent --on n2 ssh-add -l", "shared-key")
	path := c.MustAs("ana@n1", agent+"UNUM run --ssh-agent --on n2 printenv SSH_AUTH_SOCK")
	c.PrintsAs("bob@n2", sock+"connect "+path, "EACCES")
	for _, n := range []string{"n1", "n2"} { // its job has ended
		c.AwaitAs("ana@"+n, sock+"connect "+path, "ECONNREFUSED")
	}
	c.FailsAs("bob@n1", agent+"UNUM run --ssh-agent true", "may not connect")
	c.FailsAs("ana@n1", "SSH_AUTH_SOCK= UNUM run --ssh-agent true", "SSH_AUTH_SOCK is not set")
	c.FailsAs("ana@n1", "SSH_AUTH_SOCK=/tmp/none UNUM run --ssh-agent true", "no server listens")

	pid := c.MustAs("ana@n1", sock+"serve /tmp/mine")
	c.ContainsAs("ana@n1", "SSH_AUTH_SOCK=/tmp/mine UNUM run --ssh-agent --on n2 sh -c '"+sock+"who $SSH_AUTH_SOCK'", "caller 5001:5001 groups [5001, 5100] sender 5001")
	c.MustAs("ana@n1", "kill "+pid+"; rm /tmp/mine; ssh-agent -a /tmp/next; SSH_AUTH_SOCK=/tmp/next UNUM run --ssh-agent true")
	c.MustAs("ana@n1", "test ! -e "+path)

	// Root has the same IDs on both nodes, which a migration needs.
	id := c.MustAs("n1", `export SSH_AUTH_SOCK=/tmp/roots; ssh-agent -a /tmp/roots >/dev/null; ssh-add -q - <key
		UNUM run -d --ssh-agent --on n1 sh -c 'touch began; `+harness.UntilThere("moved")+`; ssh-add -l'`)
	c.MustAs("n1", harness.UntilThere("began"))
	c.MustAs("n1", "UNUM migrate "+id+" n2")
	c.Lab("restart", "n1")
	c.ContainsAs("n2", "touch moved; UNUM wait "+id+"; UNUM logs "+id, "shared-key")

	c.FailsAs("n3", agent+"UNUM run --ssh-agent true", "not available on a client node")
}
