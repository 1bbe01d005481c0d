package webdav

import (
	"fmt"
	"math"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const exclusive = `<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype><owner><href>me&amp;you</href></owner></lockinfo>`

// lock returns the If header that submits the new lock's token, and the header that unlocks it.
func (c client) lock(path string, headers ...string) (submit, unlock string) {
	c.t.Helper()
	got := c.do("LOCK", path, exclusive, headers...)
	token := got.Header.Get("Lock-Token")
	if token == "" {
		c.t.Fatalf("LOCK %s: status %d: %s", path, got.StatusCode, got.body)
	}
	return "If: (" + token + ")", "Lock-Token: " + token
}

// fcntl locks a file as a program does. It returns nil if the file is locked.
func (r *rig) fcntl(path string) *sharefs.OpenFile {
	r.Helper()
	open, err := r.local.Open(r.Context(), r.file(path).ID, true, true)
	r.must(err)
	_, err = open.Lock(r.Context(), sharefs.Lock{Owner: 1, End: math.MaxInt64, Write: true})
	if errs.Has(err, errs.LockHeld) {
		open.Close()
		return nil
	}
	r.must(err)
	return open
}

func (r *rig) pinned(path string) bool {
	open := r.fcntl(path)
	if open != nil {
		open.Close()
	}
	return open == nil
}

func TestLockHoldsThroughEveryNode(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/other", "")
	submit, unlock := r.ana.lock("/s/f")
	r.chmod("f", 0o666)
	r.ana2.shows("/s/f", "<D:href>me&amp;you</D:href>", true)
	for _, c := range []struct {
		client
		header string
	}{{r.ana2, "If: (Not <DAV:no-lock>)"}, {r.ben2, submit}} {
		c.want(423, "PUT", "/s/f", "", c.header)
		c.want(423, "DELETE", "/s/f", "", c.header)
		c.want(423, "PROPPATCH", "/s/f", setProperty("a", "1"), c.header)
		c.want(423, "MOVE", "/s/f", "", c.header, "Destination: /s/g")
		c.want(423, "COPY", "/s/other", "", c.header, "Destination: /s/f")
		c.want(423, "LOCK", "/s/f", exclusive)
	}
	r.ben2.want(403, "UNLOCK", "/s/f", "", unlock)
	r.ana2.want(409, "UNLOCK", "/s/other", "", unlock)
	r.ana2.want(412, "PUT", "/s/f", "", "If: (<opaquelocktoken:other>)")
	r.ana2.want(501, "LOCK", "/s/other", strings.ReplaceAll(exclusive, "exclusive", "shared"))

	// Programs stay out, also after the file has been replaced.
	for _, step := range []func(){
		func() { r.ana2.want(200, "LOCK", "/s/f", "", submit) },
		func() { r.ana2.want(204, "PUT", "/s/f", "one", submit) },
		func() { r.ana.want(204, "PUT", "/s/f", "two", submit) },
		func() { r.ana.want(204, "MOVE", "/s/other", "", submit, "Destination: /s/f") },
	} {
		if step(); !r.pinned("f") {
			t.Fatal("a program can lock the file")
		}
	}
	r.ana2.want(204, "UNLOCK", "/s/f", "", unlock)
	_, unlock = r.ana2.lock("/s/f") // it waits for the other node's pin
	r.ana2.want(204, "UNLOCK", "/s/f", "", unlock)

	program := r.fcntl("f")
	if program == nil {
		t.Fatal("the file is still locked")
	}
	defer program.Close()
	r.ana.want(423, "LOCK", "/s/f", exclusive)
	r.ana.want(423, "PUT", "/s/f", "")
	r.ana.want(423, "DELETE", "/s/f", "")
	r.ana.shows("/s/f", "activelock", false)
}

func TestDirectoryLocks(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "MKCOL", "/s/d", "")
	submit, _ := r.ana.lock("/s/d/f")
	r.ana2.want(423, "LOCK", "/s/", exclusive)
	r.ana2.want(423, "DELETE", "/s/d", "")
	r.ana2.want(201, "MOVE", "/s/d", "", "Destination: /s/e", strings.Replace(submit, "(", "</s/d/f> (", 1))
	r.ana2.want(204, "PUT", "/s/e/f", "the lock has not moved")

	submit, unlock := r.ana.lock("/s/e", "Depth: 0")
	r.ana2.want(204, "PUT", "/s/e/f", "")
	r.ana2.want(423, "PUT", "/s/e/g", "")
	r.ana2.want(201, "PUT", "/s/e/g", "", submit)
	r.ana2.want(204, "UNLOCK", "/s/e", "", unlock)

	submit, _ = r.ana.lock("/s/e")
	r.ana2.want(423, "PUT", "/s/e/f", "")
	r.ana2.want(423, "LOCK", "/s/e/f", exclusive)
	r.ana2.want(204, "DELETE", "/s/e", "", submit)
	r.ana.want(201, "MKCOL", "/s/e", "")
}

func TestOneLockWins(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/f", "")
	r.ana.want(201, "MKCOL", "/s/d", "")
	if statuses := r.race(func(c client, _ int) reply { return c.do("LOCK", "/s/f", exclusive) }); statuses[200] != 1 || statuses[423] != 31 {
		t.Errorf("a file: %v", statuses)
	}
	if statuses := r.race(func(c client, _ int) reply { return c.do("LOCK", "/s/d", exclusive) }); statuses[200] > 1 || statuses[200]+statuses[423] != 32 {
		t.Errorf("a directory: %v", statuses)
	}
}

func TestLocksEnd(t *testing.T) {
	r := newRig(t)
	submit, _ := r.ana.lock("/s/short", "Timeout: Second-1")
	r.ana.lock("/s/long", "Timeout: Infinite, Second-4100000000")
	testenv.Await(t, "the timeout", func() bool { return !r.pinned("short") })
	r.ana2.want(412, "LOCK", "/s/short", "", submit)
	r.ana2.want(204, "PUT", "/s/short", "")
	r.ana2.shows("/s/long", "<D:timeout>Second-3", true)

	r.fillPages(maxUserLockBytes/(lockBytes+nameBytes)-1, time.Hour)
	r.ana2.want(507, "LOCK", "/s/short", exclusive)
	r.ben2.lock("/s/ben")

	r.remove()
	testenv.Await(t, "the end of the pin", func() bool { return !r.pinned("long") })
}

func TestUsersCannotReachTheLockTable(t *testing.T) {
	r := newRig(t)
	_, unlock := r.ana.lock("/s/f")
	name := lockPrefix + strings.Trim(strings.TrimPrefix(unlock, "Lock-Token: "), "<>")
	ben := r.cluster.Nodes[1].Service.Open(sharefs.Options{Root: r.root}).As(users["ben"])
	if names, err := ben.ListXattr(t.Context(), r.root); len(names) > 0 || err != nil {
		t.Errorf("a user lists %q, %v", names, err)
	}
	_, read := ben.GetXattr(t.Context(), r.root, name)
	if read == nil || ben.SetXattr(t.Context(), r.root, name, nil) == nil || ben.RemoveXattr(t.Context(), r.root, name) == nil {
		t.Error("a user can read or change a lock")
	}
	r.ana2.want(423, "PUT", "/s/f", "")
}

// A lock stays on its path, where a file may appear that its user cannot write.
func TestPinNeedsWritePermission(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/f", "")
	r.symlink("link", "f")
	submit, _ := r.ben.lock("/s/mine")
	r.must(r.local.Rename(t.Context(), r.root, "link", r.root, "mine", false))
	r.ben.want(200, "LOCK", "/s/mine", "", submit)
	if r.pinned("f") {
		t.Error("a refresh has locked another user's file")
	}
}

// A lock that is granted while COPY runs protects the destination.
func TestLockDuringCopy(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "MKCOL", "/s/d", "")
	for i := range 40 {
		r.ana.want(201, "PUT", fmt.Sprint("/s/d/", i), "")
	}
	status := make(chan int, 1)
	go func() { status <- r.ana.do("COPY", "/s/d", "", "Destination: /s/to").StatusCode }()
	draft, pattern := "", regexp.MustCompile(`/s/\.unum-webdav-\w+`)
	for draft == "" && len(status) == 0 {
		draft = pattern.FindString(r.ana.want(207, "PROPFIND", "/s/", "", "Depth: 1").body)
	}
	locked := r.ana.do("LOCK", "/s/to", exclusive).StatusCode == 201
	listing := r.ana.do("PROPFIND", draft, "", "Depth: 1")
	copying := draft != "" && listing.StatusCode == 207 && !strings.Contains(listing.body, draft+"/9<") // the last name
	if got := <-status; locked && copying && got != 423 {
		t.Errorf("COPY onto a new lock: status %d", got)
	}
}
