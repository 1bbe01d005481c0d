package tmpfiles

import (
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestRootTakesFilesOfAnyOwner(t *testing.T) {
	tmp, outside := machine(t)
	for _, name := range []string{"old", "far/", "far/old", "far/down/", "far/down/log", "idle/", "idle/old", "before/", "before/f", "linked"} {
		write(t, tmp+"/"+name, other, 0o700)
	}
	since := after(t, outside)
	for _, name := range []string{"unpacked/", "unpacked/f", "given", "far/down/new", "far/down/log"} {
		write(t, tmp+"/"+name, other, 0o750)
		must(t, os.Chtimes(tmp+"/"+name, time.Unix(1e9, 0), time.Unix(1e9, 0)))
	}
	must(t, os.Rename(tmp+"/before", tmp+"/renamed"), os.Link(tmp+"/linked", tmp+"/far/link"))
	want := list(t, tmp)
	maps.DeleteFunc(want, func(name, _ string) bool { return strings.HasSuffix(name, "old") || name == "idle" })
	carry(t, Choice{Since: since}, first)
	if got := list(t, first.dir(tmp)); !maps.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

func TestUserTakesWhatItMayHaveChanged(t *testing.T) {
	tmp, outside := machine(t)
	for name, mode := range map[string]uint32{"sticky/": 0o1777, "team/": 0o770, "shut/": 0o700} {
		write(t, tmp+"/"+name, other, mode)
	}
	write(t, tmp+"/old", other, 0o666)
	c := Choice{UID: user, Groups: []uint32{other + 1}, Since: after(t, outside)}
	write(t, tmp+"/sticky/mine", user, 0o600)
	for name, mode := range map[string]uint32{"group": 0o660, "readable": 0o644, "sticky/readable": 0o644, "team/renamed": 0o640, "team/private": 0o600, "shut/open": 0o666} {
		write(t, tmp+"/"+name, other, mode)
	}
	write(t, tmp+"/world", 77, 0o666)
	write(t, tmp+"/strangers", 77, 0o664)
	carry(t, c, first)
	if got, want := names(t, first.dir(tmp)), "group sticky sticky/mine team team/renamed world"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	write(t, tmp+"/dropbox", other, 0o620)
	if _, err := c.Size(); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), tmp+"/dropbox") {
		t.Errorf("a file that the user can only write: %v", err)
	}
}

func TestRenamedDirectoryIsTakenWhole(t *testing.T) {
	for _, uid := range []int{0, user} {
		tmp, outside := machine(t)
		for _, name := range []string{"in/", "in/data", "still/", "still/logs/", "still/logs/old"} {
			write(t, tmp+"/"+name, uid, 0o700)
		}
		since := after(t, outside)
		must(t, os.Rename(tmp+"/in", tmp+"/work"))
		write(t, tmp+"/work/log", uid, 0o600)
		write(t, tmp+"/still/logs/new", uid, 0o600)
		carry(t, Choice{UID: uint32(uid), Since: since}, first)
		if got, want := names(t, first.dir(tmp)), "still still/logs still/logs/new work work/data work/log"; got != want {
			t.Errorf("user %d: got %s, want %s", uid, got, want)
		}
	}
}

func TestJobWorksInKeptDirectory(t *testing.T) {
	tmp, outside := machine(t)
	const files = Prefix + "9/files"
	write(t, tmp+"/"+Prefix+"9/", user, 0o1700)
	write(t, tmp+"/"+files+"/", 0, 0o1777)
	since := after(t, outside)
	write(t, tmp+"/"+files+"/closed", user, 0o600)
	carry(t, Choice{UID: user, Since: since, Held: []string{tmp + "/" + files}}, first)
	if got := names(t, first.dir(tmp)+"/"+files); got != "closed" {
		t.Errorf("got %q", got)
	}
}
