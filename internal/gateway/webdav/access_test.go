package webdav

import (
	"io"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/gateway/share"
)

func (c client) as(user string) client { c.user = user; return c }

func (c client) changesNothing(status int) {
	c.t.Helper()
	for name, method := range methods {
		if method.changes {
			c.want(status, name, "/s/f", "", "Destination: /s/g")
		}
	}
}

func TestPublicShare(t *testing.T) {
	r := newRig(t)
	anybody := r.ana.as("")
	r.ana.want(201, "MKCOL", "/s/d", "")
	for _, name := range []string{"f", "private", "d/f"} {
		r.ana.want(201, "PUT", "/s/"+name, "x")
	}
	r.cluster.Snapshot(r.root, "old")
	r.chmod("f", 0o666)
	r.chmod("private", 0o640)
	r.chmod("d", 0o750)
	r.symlink("link", "d/f")
	r.symlink("past", ".snapshot/old/private")
	anybody.want(401, "GET", "/s/f", "")

	r.set("s", func(s *share.Share) { s.Public = true })
	anybody.has("/s/f", "x")
	anybody.changesNothing(401)
	for _, path := range []string{"/s/private", "/s/d/f", "/s/link", "/ro/f", "/none/f"} {
		anybody.want(401, "GET", path, "")
	}
	anybody.want(401, "PROPFIND", "/", "", "Depth: 1")
	anybody.want(401, "PROPFIND", "/s/d", "", "Depth: 1")
	r.ben.has("/s/past", "x")
	anybody.want(404, "GET", "/s/past", "")
	r.ana.as("revoked").want(401, "GET", "/s/f", "")
	r.ana.lock("/s/f")
	anybody.shows("/s/f", "activelock", false)
}

func TestLimitedKeys(t *testing.T) {
	r := newRig(t)
	reader, limited := r.ana.as("reader"), r.ana.as("only-s")
	limited.want(201, "PUT", "/s/f", "x")
	limited.lists("/", "s/")
	limited.want(403, "GET", "/ro/f", "")
	limited.want(403, "COPY", "/ro/f", "", "Destination: /s/g")
	reader.has("/s/f", "x")
	reader.changesNothing(403)
}

func TestCORS(t *testing.T) {
	r := newRig(t)
	preflight := []string{"Origin: https://app.test", "Access-Control-Request-Method: PUT"}
	r.set("s", func(s *share.Share) { s.CORS = []string{"https://app.test"} })
	r.ana.as("").want(403, "OPTIONS", "/ro/f", "", preflight...)
	for _, got := range []reply{r.ana.as("").want(200, "OPTIONS", "/s/f", "", preflight...), r.ana.want(404, "GET", "/s/f", "", preflight[0])} {
		if got.Header.Get("Access-Control-Allow-Origin") != "https://app.test" || got.Header.Get("Access-Control-Allow-Credentials") != "" {
			t.Error(got.Header)
		}
	}
}

func TestShareBecomesReadOnly(t *testing.T) {
	r := newRig(t)
	r.ana.lock("/s/locked")
	body, sender := io.Pipe()
	defer sender.Close()
	status := make(chan int, 1)
	go func() { status <- r.ana.send(r.ana.request("PUT", "/s/f", body, "Expect: 100-continue")).StatusCode }()
	sender.Write([]byte("x"))
	r.set("s", func(s *share.Share) { s.ReadOnly = true })
	testenv.Await(t, "the end of the upload", func() bool { _, err := sender.Write([]byte("x")); return err != nil })
	if <-status == 201 {
		t.Error("the upload has succeeded")
	}
	r.ana.lists("/s/", "locked")
	testenv.Await(t, "the end of the pin", func() bool { return !r.pinned("locked") })
}
