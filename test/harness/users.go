package harness

import (
	"fmt"
	"strings"
	"time"
)

// UnumAs runs unum as a user, who may be unable to reach the directory of the binary.
func UnumAs(uid int) string {
	return "exec 9<UNUM; " + AsUser(uid) + "/proc/self/fd/9 "
}

// AsUID returns a script that runs another as a local account, whose only group has the same number.
func AsUID(uid int, script string) string {
	return fmt.Sprintf("setpriv --reuid %d --regid %[1]d --clear-groups sh -c '%s'", uid, strings.ReplaceAll(script, "'", `'\''`))
}

// UserLab is a cluster in which scripts run as users. An argument who is "NODE" for root, or "NAME@NODE".
type UserLab struct{ *Cluster }

func (c UserLab) as(who, script string) (string, int) {
	user, node, is := strings.Cut(who, "@")
	if script = "PATH=$PATH:/bin; cd /unum; set -e; " + script; !is {
		return c.Sh(who, script)
	}
	return c.Sh(node, fmt.Sprintf("PATH=$PATH:/bin; setpriv --reuid %s --regid %[1]s --init-groups sh -c '%s'", user, strings.ReplaceAll(script, "'", `'\''`)))
}

// MustAs runs a script that must succeed, and returns its words, separated by single spaces.
func (c UserLab) MustAs(who, script string) string {
	c.T.Helper()
	out, code := c.as(who, script)
	if code != 0 {
		c.T.Fatalf("%s: %s: exit code %d: %s", who, script, code, out)
	}
	return strings.Join(strings.Fields(out), " ")
}

// PrintsAs checks the words that a script prints.
func (c UserLab) PrintsAs(who, script, want string) {
	c.T.Helper()
	if got := c.MustAs(who, script); got != want {
		c.T.Errorf("%s: %s: %q, want %q", who, script, got, want)
	}
}

// ContainsAs checks that a script's output contains a text.
func (c UserLab) ContainsAs(who, script, part string) {
	c.T.Helper()
	if got := c.MustAs(who, script); !strings.Contains(got, part) {
		c.T.Errorf("%s: %s: %q lacks %q", who, script, got, part)
	}
}

// FailsAs checks that a script fails, and that its output contains why.
func (c UserLab) FailsAs(who, script, why string) {
	c.T.Helper()
	if out, code := c.as(who, script); code == 0 || !strings.Contains(out, why) {
		c.T.Errorf("%s: %s: code %d, %q; want %q", who, script, code, out, why)
	}
}

// AwaitAs repeats a script until its output contains want.
func (c UserLab) AwaitAs(who, script, want string) {
	c.T.Helper()
	Until(c.T, who+": "+script+": "+want, time.Minute, func() bool {
		out, _ := c.as(who, script)
		return strings.Contains(strings.Join(strings.Fields(out), " "), want)
	})
}

// Denied is how programs print EACCES.
const Denied = "Permission denied"

// AddAccount adds a user and a group to a node that shares the machine's root, without changing the machine's files.
func (c UserLab) AddAccount(node, name string, number int) {
	c.T.Helper()
	c.Must(node, fmt.Sprintf(`set -e; for f in passwd group; do [ -e /run/own-$f ] || { cp /etc/$f /run/own-$f; mount --bind /run/own-$f /etc/$f; }; done
		echo %s:x:%d: >> /run/own-group; echo %[1]s:x:%[2]d:%[2]d::/:/bin/sh >> /run/own-passwd`, name, number))
}

// AsUser returns a command prefix that runs as another user.
func AsUser(uid int) string {
	return fmt.Sprintf("setpriv --reuid %d --regid %[1]d --clear-groups ", uid)
}

// Site a has the volume v and the user ana, who is a visitor at site b, under the account guest.
const (
	AnaUID, GuestUID = 1000, 2000
	RemoteV          = "/unum/@/sites/a/v"
)

// AsZora runs the rest of a command line as zora, who is user 4711.
const AsZora = "setpriv --reuid 4711 --regid 4711 --clear-groups "
