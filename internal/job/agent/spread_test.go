package agent

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// TestChildrenThatStay also covers the watcher and the stand-in: a child that stays has passed both.
// The rig's nodes cannot reach each other's files.
func TestChildrenThatStay(t *testing.T) {
	r := newRigAt(t, 2)
	for _, user := range []string{"", "setpriv --reuid 65534 --regid 65534 --clear-groups"} {
		got := r.shell(`cd /usr/bin; ` + user + ` env -i PATH=/usr/bin:/bin UNUM_SOCKET="$UNUM_SOCKET" "$U" run --spread readlink,grep,missing -- sh -c '
			echo $UNUM_JOB; readlink /proc/self/exe; missing 2>/dev/null; echo $?
			trap "" TERM; grep -c "SigIgn:.*4000$" /proc/self/status; (exec 0<&-; readlink /proc/self/fd/0)'`)
		job, out, _ := strings.Cut(got.out, "\n")
		if got.code != 1 || got.err != "" || !strings.HasSuffix(out, "bin/readlink\n127\n1\n") {
			t.Fatalf("%q: %+v", user, got)
		}
		id, _ := strconv.ParseUint(job, 10, 64)
		why, err := r.home.Why(t.Context(), ids.Job(id), false)
		for _, program := range []string{"readlink", "grep"} {
			if want := fmt.Sprintf(" 1 %s on n2, because the job has its own view of the files", program); !strings.Contains(why, want) {
				t.Errorf("%q: %v, and no %q in:\n%s", user, err, want, why)
			}
		}
	}
}

func TestJobWithoutItsWatcherFails(t *testing.T) {
	got := newRigAt(t, 2).shell(`"$U" run --spread compiler -- sh -c '
		for p in /proc/[0-9]*; do read name < $p/comm; [ $name != unum-watcher ] || watcher=${p#/proc/}; done
		grep -c compiler /proc/$watcher/cmdline; kill -9 $watcher; while kill -0 $watcher; do :; done; exit 0'`)
	if got.code != 125 || got.out != "0\n" || !strings.Contains(got.err, "unum-watcher was killed") {
		t.Errorf("%+v", got)
	}
}
