package webdav

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

func TestAccess(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/f", "text")
	for _, auth := range []string{"", "Bearer x", "Basic YW5hOndyb25n" /* ana:wrong */, "Basic Z29uZTo=" /* gone: */} {
		if got := r.ana.want(401, "GET", "/s/f", "", "Authorization: "+auth); got.Header.Get("WWW-Authenticate") == "" {
			t.Errorf("%q: no challenge", auth)
		}
	}
	client{t, r.ana.url, "unsure"}.want(503, "GET", "/s/f", "")
	if got := r.ana.want(200, "OPTIONS", "/", "", "Authorization: "); got.Header.Get("DAV") != "1, 2" {
		t.Errorf("OPTIONS: %v", got.Header)
	}
	r.ana.lists("/", "ro/", "s/")
	for _, name := range []string{"far", "nfs", "none"} {
		r.ana.want(404, "GET", "/"+name+"/f", "")
	}
	r.ana.want(403, "MKCOL", "/", "")
	r.ana.want(405, "POST", "/s/f", "")

	r.ana.has("/ro/f", "text")
	for method, m := range methods {
		if m.changes {
			r.ana.want(403, method, "/ro/f", "", "Destination: /ro/g")
		}
	}
	r.ana.want(502, "COPY", "/s/f", "", "Destination: /ro/g")
	r.ana.want(502, "MOVE", "/s/f", "", "Destination: https://elsewhere.invalid/s/g")

	r.ben2.has("/s/f", "text")
	r.ben2.want(403, "PUT", "/s/f", "ben's")
	r.ben2.want(403, "LOCK", "/s/f", exclusive)
	r.ben2.want(403, "PROPPATCH", "/s/f", setProperty("a", "1"))
	r.chmod("f", 0o600)
	r.chmod("", 0o1777)
	r.ben.want(403, "GET", "/s/f", "")
	r.ben.want(403, "COPY", "/s/f", "", "Destination: /s/g")
	r.ben.want(403, "DELETE", "/s/f", "")
	r.ben.want(403, "MOVE", "/s/f", "", "Destination: /s/g")
	r.ben.want(403, "LOCK", "/s/", exclusive)
	r.ben.lists("/s/", "f")
	r.ana.want(204, "PUT", "/s/f", "still private")
	r.ben.want(403, "GET", "/s/f", "")
	r.ana.want(201, "MKCOL", "/s/d", "")
	r.ben.want(403, "PUT", "/s/d/f", "")
	r.ben.want(403, "MKCOL", "/s/d/e", "")
	r.chmod("d", 0o700)
	r.ben.want(403, "PROPFIND", "/s/d", "", "Depth: 1")
}

func TestDefaultACLReplacesTheUmask(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "MKCOL", "/s/plain", "")
	r.ana.want(201, "PUT", "/s/plain/f", "x")
	r.ana.want(201, "PUT", "/s/plain/private", "x")
	r.chmod("plain/private", 0o700)
	r.cluster.GrantByDefault(r.root, users["ben"].UID)
	r.ana.want(201, "MKCOL", "/s/d", "")
	r.ana.want(201, "PUT", "/s/d/f", "x")
	r.ana.want(201, "COPY", "/s/plain", "", "Destination: /s/copy")
	for _, dir := range []string{"/s/d", "/s/copy"} {
		r.ben.want(204, "PUT", dir+"/f", "y")
		r.ben.want(201, "PUT", dir+"/new", "y")
	}
	if mode := permissions(r.file("copy/private")); mode != 0o700 {
		t.Errorf("the copy of a private program has mode %#o", mode)
	}
	r.ben.want(403, "PUT", "/s/plain/f", "y")
	r.ben.want(403, "PUT", "/s/plain/new", "y")
}

func TestNames(t *testing.T) {
	r := newRig(t)
	names := []string{"\n", " #?%41+", "<script>&'\".html", "a..b", "\xff\xfe"}
	for _, name := range names {
		r.ana.want(201, "PUT", "/s/"+url.PathEscape(name), name)
		r.ana2.has("/s/"+url.PathEscape(name), name)
	}
	r.ana2.lists("/s/", names...)
	h := r.ana.want(200, "GET", "/s/"+url.PathEscape(names[2]), "").Header
	if !strings.Contains(h.Get("Content-Security-Policy"), "sandbox") || h.Get("Content-Disposition") != "attachment" {
		t.Errorf("a browser would run the file: %v", h)
	}
	for _, path := range []string{"/s/../x", "/s/%2e%2e/x", "/s/a%2Fb", "/s/a%00", "/s/" + strings.Repeat("n", 256)} {
		r.ana.want(400, "PUT", path, "")
		r.ana.want(400, "COPY", "/s/a..b", "", "Destination: "+path)
	}
	r.ana.want(414, "GET", "/s"+strings.Repeat("/n", 3000), "")
}

func TestSymbolicLinks(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "MKCOL", "/s/d", "")
	r.ana.want(201, "PUT", "/s/d/f", "text")
	for name, target := range map[string]string{"in": "d", "file": "d/f", "out": "..", "absolute": "/", "dangling": "none", "loop": "loop"} {
		r.symlink(name, target)
	}
	r.ana.lists("/s/", "d/")
	r.ana.has("/s/in/f", "text")
	r.ana.want(403, "PUT", "/s/out/f", "")
	r.ana.want(403, "PROPFIND", "/s/absolute", "", "Depth: 1")
	r.ana.want(409, "PUT", "/s/file", "")
	r.ana.want(403, "COPY", "/s/d", "", "Destination: /s/in/copy")
	r.ana.want(403, "COPY", "/s/in/f", "", "Destination: /s/d")
	r.ana.want(403, "MOVE", "/s/d/f", "", "Destination: /s/in/f")
	r.ana.has("/s/d/f", "text")
}

// A client deletes what it takes for a surplus copy, or for the source of a move whose destination is complete.
func TestOnlyDownloadsFollowLinks(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "MKCOL", "/s/run", "")
	r.ana.want(201, "MKCOL", "/s/run/sub", "")
	r.ana.want(201, "PUT", "/s/run/sub/f", "text")
	r.ana.want(201, "PUT", "/s/other", "other")
	r.symlink("latest", "run")
	r.symlink("here", ".")
	r.symlink("result", "run/sub/f")
	for _, path := range []string{"/s/latest/sub/f", "/s/latest/sub/", "/s/here/run", "/s/here/latest", "/s/latest", "/s/result"} {
		r.ana.want(403, "PROPFIND", path, "", "Depth: 0")
		r.ana.want(403, "DELETE", path, "")
		for _, method := range []string{"MOVE", "COPY"} {
			r.ana.want(403, method, path, "", "Destination: /s/trash")
			r.ana.want(403, method, "/s/other", "", "Destination: "+path)
		}
	}
	r.ana.want(403, "PUT", "/s/latest/sub/f", "new")
	r.ana.has("/s/result", "text")
	r.ana.has("/s/latest/sub/f", "text")
	r.ana.want(204, "DELETE", "/s/run/sub/f", "")
}

func TestNothingUnseenIsDeleted(t *testing.T) {
	r := newRig(t)
	for _, dir := range []string{"links", "full", "empty"} {
		r.ana.want(201, "MKCOL", "/s/"+dir, "")
	}
	r.ana.want(201, "PUT", "/s/full/f", "text")
	r.ana.want(201, "PUT", "/s/file", "")
	_, err := r.local.Symlink(t.Context(), r.file("links").ID, "link", "../full/f")
	r.must(err)
	r.ana.want(403, "DELETE", "/s/links", "")
	r.ana.want(403, "MOVE", "/s/empty", "", "Destination: /s/links")
	r.ana.want(403, "MOVE", "/s/file", "", "Destination: /s/full", "Overwrite: T")
	r.ana.want(403, "COPY", "/s/file", "", "Destination: /s/full", "Overwrite: T")
	r.ana.want(403, "MOVE", "/s/empty", "", "Destination: /s/full", "Overwrite: T", "User-Agent: davfs2/1.6.1 neon/0.32.5")
	r.ana.has("/s/links/link", "text")

	r.ana.want(201, "PUT", "/s/links/seen", "")
	r.ana.want(204, "DELETE", "/s/links", "")
	r.ana.has("/s/full/f", "text")
}

func TestPut(t *testing.T) {
	r := newRig(t)
	tag := r.ana.want(201, "PUT", "/s/f", "0123456789", "If-None-Match: *").Header.Get("ETag")
	r.ana2.want(304, "GET", "/s/f", "", "If-None-Match: "+tag)
	if got := r.ana2.want(206, "GET", "/s/f", "", "Range: bytes=2-4").body; got != "234" {
		t.Errorf("a range: %q", got)
	}
	r.ana.want(409, "PUT", "/s/none/f", "")
	r.ana.want(409, "PUT", "/s/f/f", "")
	r.ana.want(400, "PUT", "/s/f", "x", "Content-Range: bytes 0-0/10")
	r.ana.want(400, "PUT", "/s/f", "x", "X-Expected-Entity-Length: 2")
	r.ana.want(415, "PUT", "/s/f", "x", "Content-Encoding: gzip")
	for _, h := range []string{"If-None-Match: *", `If-Match: "other"`, "If-Unmodified-Since: Thu, 01 Jan 2015 00:00:00 GMT", `If: (["other"])`} {
		r.ana.want(412, "PUT", "/s/f", "x", h)
		r.ana.want(412, "DELETE", "/s/f", "", h)
	}
	r.ana.has("/s/f", "0123456789")

	open, err := r.local.Open(t.Context(), r.file("f").ID, false, true)
	r.must(err)
	defer open.Close()
	r.must(open.WriteAt(t.Context(), []byte("x"), 0))
	r.ana.want(412, "PUT", "/s/f", "x", "If-Match: "+tag)
}

func TestOneConditionalPutWins(t *testing.T) {
	r := newRig(t)
	condition := "If-None-Match: *"
	for _, success := range []int{201, 204} {
		var winner string
		statuses := r.race(func(c client, i int) reply {
			got := c.do("PUT", "/s/f", fmt.Sprint(i), condition)
			if got.StatusCode == success {
				winner = fmt.Sprint(i)
			}
			return got
		})
		if statuses[success] != 1 || statuses[412] != 31 {
			t.Fatalf("%s: %v", condition, statuses)
		}
		r.ana.has("/s/f", winner)
		condition = "If-Match: " + r.ana.want(200, "HEAD", "/s/f", "").Header.Get("ETag")
	}
	if statuses := r.race(func(c client, _ int) reply { return c.do("PUT", "/s/f", "any") }); statuses[204] != 32 {
		t.Errorf("without a condition: %v", statuses)
	}
}

// startPut sends half of a PUT, once the server has begun to read it.
func startPut(r *rig, path string) (*net.TCPConn, *bufio.Reader) {
	req := r.ana.request("PUT", path, nil)
	conn, err := net.Dial("tcp", req.Host)
	r.must(err)
	r.Cleanup(func() { conn.Close() })
	fmt.Fprintf(conn, "PUT %s HTTP/1.1\r\nHost: x\r\nAuthorization: %s\r\nExpect: 100-continue\r\nContent-Length: 8\r\n\r\n", path, req.Header.Get("Authorization"))
	in := bufio.NewReader(conn)
	if status := readStatus(in); status != 100 {
		r.Fatalf("status %d before the body", status)
	}
	io.WriteString(conn, "half")
	return conn.(*net.TCPConn), in
}

func readStatus(in *bufio.Reader) int {
	resp, err := http.ReadResponse(in, nil)
	if err != nil {
		return 0
	}
	return resp.StatusCode
}

func TestInterruptedPutChangesNothing(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/f", "old")
	unchanged := func() {
		t.Helper()
		r.ana2.has("/s/f", "old")
		r.ana2.lists("/s/", "f")
	}
	for _, path := range []string{"/s/f", "/s/new"} {
		conn, in := startPut(r, path)
		unchanged()
		conn.CloseWrite()
		if status := readStatus(in); status != 400 {
			t.Errorf("a truncated PUT: status %d", status)
		}
		unchanged()
	}

	conn, in := startPut(r, "/s/f")
	r.ana2.lock("/s/f")
	io.WriteString(conn, "done")
	if status := readStatus(in); status != 423 {
		t.Errorf("locked during a PUT: status %d", status)
	}
	unchanged()

	_, in = startPut(r, "/s/new")
	r.remove()
	if status := readStatus(in); status != 0 {
		t.Errorf("the share was removed during a PUT: status %d", status)
	}
	if _, err := r.local.Lookup(t.Context(), r.root, "new"); err == nil {
		t.Error("the file exists")
	}
}

func TestFullQuota(t *testing.T) {
	r := newRig(t)
	big := strings.Repeat("x", 600<<10)
	r.ana.want(201, "MKCOL", "/s/d", "")
	r.ana.want(201, "PUT", "/s/d/big", big)
	r.ana.want(201, "PUT", "/s/f", "old")
	r.cluster.SetQuota(r.root, 1<<20)
	r.ana.want(507, "PUT", "/s/f", big+big)
	r.ana.want(507, "COPY", "/s/d", "", "Destination: /s/f")
	r.ana.has("/s/f", "old")
	r.ana.lists("/s/", "d/", "f")
	body := r.ana.want(207, "PROPFIND", "/s/", `<propfind xmlns="DAV:"><prop><quota-available-bytes/><quota-used-bytes/></prop></propfind>`, "Depth: 0").body
	var available, used int
	fmt.Sscanf(body[strings.Index(body, "quota-available-bytes>"):], "quota-available-bytes>%d", &available)
	fmt.Sscanf(body[strings.Index(body, "quota-used-bytes>"):], "quota-used-bytes>%d", &used)
	if used < len(big) || available > 1<<20-len(big) {
		t.Errorf("quota: %s", body)
	}
}

func TestCopyMoveDelete(t *testing.T) {
	r := newRig(t)
	for _, dir := range []string{"/s/a", "/s/a/sub", "/s/b"} {
		r.ana.want(201, "MKCOL", dir, "")
		r.ana.want(201, "PUT", dir+"/f", dir)
	}
	r.ana.want(405, "MKCOL", "/s/a", "")
	r.ana.want(415, "MKCOL", "/s/c", "body")
	r.ana.want(412, "COPY", "/s/a", "", "Destination: /s/b", "Overwrite: F")
	r.ana.want(409, "MOVE", "/s/a", "", "Destination: /s/none/b")
	r.ana.want(403, "MOVE", "/s/a/sub", "", "Destination: /s/a")
	r.ana.want(400, "DELETE", "/s/a", "", "Depth: 0")
	r.ana.want(405, "DELETE", "/s/", "")
	r.ana.want(201, "COPY", "/s/a", "", "Destination: "+r.ana.url+"/s/empty/", "Depth: 0")
	r.ana2.lists("/s/empty/")
	r.ana.want(204, "COPY", "/s/a", "", "Destination: /s/b")
	r.ana2.has("/s/b/sub/f", "/s/a/sub")
	r.ana.want(204, "MOVE", "/s/b/sub/f", "", "Destination: /s/empty")
	r.ana2.has("/s/empty", "/s/a/sub")

	// Failures leave the target whole: the source cannot be read, cannot be moved, or is in another volume.
	r.chmod("a/sub/f", 0)
	r.ana.want(403, "COPY", "/s/a", "", "Destination: /s/b")
	r.chmod("a", 0o555)
	r.ana.want(403, "MOVE", "/s/a/sub", "", "Destination: /s/b")
	r.cluster.AddVolume(r.root, "volume")
	r.ana.want(201, "MKCOL", "/s/volume/d", "")
	r.ana.want(502, "MOVE", "/s/volume/d", "", "Destination: /s/b")
	r.ana.want(403, "DELETE", "/s/volume", "")
	r.ana.want(403, "MOVE", "/s/b", "", "Destination: /s/a")
	r.ana.want(403, "DELETE", "/s/a", "")
	r.ana2.lists("/s/", "a/", "b/", "empty", "volume/")
	r.ana2.lists("/s/a/sub/", "f")
	r.ana2.lists("/s/b/", "f", "sub/")
	r.ana2.lists("/s/volume/", "d/")

	r.ana.want(204, "DELETE", "/s/b", "")
	r.ana2.want(404, "DELETE", "/s/b", "")
}

// A tree that cannot be removed whole is not touched.
func TestRefusedRemovalKeepsTheTree(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "MKCOL", "/s/d", "")
	r.ana.want(201, "MKCOL", "/s/source", "")
	for _, name := range []string{"d/a", "d/b"} {
		r.ana.want(201, "PUT", "/s/"+name, "")
	}
	refused := func(c client, status int) {
		t.Helper()
		c.want(status, "DELETE", "/s/d", "")
		c.want(status, "MOVE", "/s/source", "", "Destination: /s/d")
		c.want(status, "COPY", "/s/source", "", "Destination: /s/d")
		c.lists("/s/", "d/", "source/")
		c.lists("/s/d/", "a", "b")
	}
	program := r.fcntl("d/b")
	refused(r.ana, 423)
	program.Close()
	r.chmod("", 0o755)
	refused(r.ana, 403)
	r.chmod("", 0o1777)
	r.chmod("d", 0o777)
	refused(r.ben, 403)
	r.chmod("", 0o777)
	r.chmod("d", 0o1777)
	refused(r.ben, 403)
}

func TestGetDuringPut(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/f", "text")
	statuses := r.race(func(c client, i int) (got reply) {
		if i < 8 {
			return c.do("PUT", "/s/f", "text")
		}
		for range 8 {
			if got = c.do("GET", "/s/f", ""); got.body != "text" {
				t.Errorf("status %d: %s", got.StatusCode, got.body)
			}
		}
		return got
	})
	if statuses[204] != 8 {
		t.Errorf("statuses: %v", statuses)
	}
}

func TestRemovedDirectory(t *testing.T) {
	r := newRig(t)
	r.must(r.local.Remove(t.Context(), sharefstest.Root, "shared"))
	r.ana.want(404, "PROPFIND", "/s/", "", "Depth: 0")
	r.ana.want(404, "PUT", "/s/f", "")
}

func TestSnapshotsAreReadOnly(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/f", "old")
	r.cluster.Snapshot(r.root, "one")
	r.ana.want(204, "PUT", "/s/f", "new")
	r.ana.want(403, "PUT", "/s/.snapshot/one/f", "")
	r.ana.want(403, "DELETE", "/s/.snapshot/one/f", "")
	r.ana.want(204, "COPY", "/s/.snapshot/one/f", "", "Destination: /s/f")
	r.ana.has("/s/f", "old")
}

// What a node has acknowledged survives the loss of its session.
func TestChangesAreDurable(t *testing.T) {
	t.Parallel()
	var cases sync.WaitGroup // all wait for a session's end at once
	defer cases.Wait()
	for _, c := range []struct{ method, path, body, check, want string }{
		{"PUT", "/s/new", "x", "/s/", "/s/new"},
		{"MKCOL", "/s/new", "", "/s/", "/s/new/"},
		{"COPY", "/s/d", "", "/s/new/", "/s/new/f"},
		{"MOVE", "/s/d", "", "/s/new/", "/s/new/f"},
		{"PROPPATCH", "/s/d", setProperty("a", "kept"), "/s/d/", "kept"},
		{"LOCK", "/s/new", exclusive, "/s/new", "activelock"},
		{"DELETE", "/s/d", "", "/s/d/", "not found"},
	} {
		test := func(t *testing.T) {
			r := startRig(t)
			r.ana.want(201, "MKCOL", "/s/d", "")
			r.ana.want(201, "PUT", "/s/d/f", "")
			if got := r.ana.do(c.method, c.path, c.body, "Destination: /s/new"); got.StatusCode/100 != 2 {
				t.Fatalf("status %d: %s", got.StatusCode, got.body)
			}
			r.cluster.Nodes[0].Cut(true)
			defer r.cluster.Nodes[0].Cut(false)
			if got := r.ana2.do("PROPFIND", c.check, "", "Depth: 1"); !strings.Contains(got.body, c.want) {
				t.Errorf("the other node: %s", got.body)
			}
		}
		cases.Go(func() { t.Run(c.method, test) })
	}
}
