package files

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// unum find prints what GNU find prints on the mount, with the same exit code, across volumes and for every user.
func TestFind(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 2)
	c.Must("n1", `mkdir /unum/t && UNUM volume create v && mv /unum/v /unum/t/ && cd /unum/t &&
		mkdir -p open/empty private/sub names-only acl v/many v/deep/er && chmod 700 private acl && chmod 744 names-only &&
		setfacl -m u:1234:rx acl && touch private/sub/secret.c acl/granted.c open/a.c open/B.C 'open/with space' "open/$(printf 'caf\351\n.c')" v/deep/er/x.c &&
		truncate -s 3M v/big && touch -d '10 days ago' v/big && chown 1234:4321 open/a.c v/deep && ln -s ../v open/link && mkfifo open/pipe &&
		(cd v/many && seq 5000 | xargs touch) && sync .`)
	user := "setpriv --reuid 1234 --regid 1234 --clear-groups "
	for _, query := range []string{
		"/unum/t", "", ". -name '*.c'", "open/ v -iname '*.c'", "-type l,p", "-type f -size +1M -mtime +7", "-user 1234", "-group 4321 -type d", "-empty",
		"-mindepth 2 -maxdepth 2", "v -maxdepth 0 -name v", "v/deep/er/x.c", "v/deep/../many -name '49?9'", "-newer v/big -name 'b*'",
		"missing open", "private/sub", "open/a.c/x", "open/*", "open/link/ -maxdepth 1",
	} {
		for _, who := range []string{"", user} {
			run := func(find string) string {
				return c.Must("n2", `cd /unum/t; exec 9<UNUM; { `+who+find+` `+query+` -print0 2>/dev/null; printf 'exit %d\0' $?; } | sort -z | tr '\0' '|'`)
			}
			if got, want := run("/proc/self/fd/9 find"), run("find"); got != want {
				t.Errorf("%sunum find %s prints\n%.600q, want\n%.600q", who, query, got, want)
			}
		}
	}
	if got := c.Must("n2", "cd /unum/t && UNUM find -xdev -name '[vx]*'"); strings.TrimSpace(got) != "./v" {
		t.Errorf("-xdev prints %q", got)
	}
	if got := c.Must("n2", "UNUM find /unum/t/v/big --json"); !strings.Contains(got, `{"path":"/unum/t/v/big","type":"f","mode":"0644","uid":0,"gid":0,"size":3145728,"modified":"2`) {
		t.Errorf("--json prints %q", got)
	}
	for query, want := range map[string]string{"/etc": "use plain find\n1", "/unum ! -name a": "operators", "/unum -delete": "unknown flag: --delete"} {
		if got := c.Must("n1", "UNUM find "+query+" 2>&1 || echo $?"); !strings.Contains(got, want) {
			t.Errorf("unum find %s prints %q", query, got)
		}
	}
}
