package s3

import (
	"io"
	"net/netip"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

// changesNothing tries every operation that writes.
func (f fixture) changesNothing() {
	f.Helper()
	for _, op := range operations {
		if op.writes {
			path := map[target]string{onBucket: " /b?", onObject: " /b/k?"}[op.target]
			f.want("AccessDenied", op.method+path+op.selector, "", map[bool][]string{true: {"X-Amz-Copy-Source: b/k"}}[op.copies]...)
		}
	}
}

func (f fixture) shows(line, text string, want bool, headers ...string) {
	f.Helper()
	if body := f.want("200", line, "", headers...).body; strings.Contains(body, text) != want {
		f.Errorf("%s: want %q: %v; got %s", line, text, want, body)
	}
}

func TestPublicBucket(t *testing.T) {
	f := setUp(t)
	anybody := f.as("")
	for _, key := range []string{"k", "private", "private-dir/k", "private-of-nobody"} {
		f.put(key, "x", "Content-Type: text/html")
	}
	f.cluster.Snapshot(sharefstest.Root, "old")
	f.chmod("k", 0o666)
	f.chmod("private", 0o640)
	f.chmod("private-dir", 0o750)
	f.setAttr("private-of-nobody", vfs.SetAttr{Mask: meta.SetMode | meta.SetUid | meta.SetGid, Mode: 0o660, Uid: 65534, Gid: 65534})
	anybody.want("AccessDenied", "GET /b/k", "")
	f.shows("GET /b/k?acl", "AllUsers", false)

	f.set("b", func(s *share.Share) { s.Public = true })
	f.set("far", func(s *share.Share) { s.Public = true })
	if r := anybody.holds("k", "x"); !strings.HasPrefix(r.Get("Content-Security-Policy"), "sandbox;") || r.Get("Content-Disposition") != "attachment" {
		t.Errorf("a browser would run the page: %v", r.Header)
	}
	anybody.changesNothing()
	for _, path := range []string{"", "b/private", "b/private-dir/k", "b/private-of-nobody", "b?prefix=private-dir/", "b/private?attributes",
		"b?uploads", "b/k?uploadId=1", "b?acl", "far/k", "ro/k", "none/k"} {
		anybody.want("AccessDenied", "GET /"+path, "")
	}
	for _, query := range []string{"", "versions", "list-type=2&delimiter=/"} {
		anybody.shows("GET /b?"+query, "<Key>k<", true)
		anybody.shows("GET /b?"+query, "private", false)
	}
	f.as("bob").holds(".snapshot/old/private", "x")
	anybody.want("NoSuchKey", "GET /b/.snapshot/old/private", "")
	anybody.want("InvalidRequest", "GET /b/k?response-content-type=text/css", "")
	f.as("revoked").want("InvalidAccessKeyId", "GET /b/k", "")

	for source, outcome := range map[string]string{"k": "200", "private": "AccessDenied", "private-dir/k": "AccessDenied"} {
		f.put("copy/"+source, "", "X-Amz-Copy-Source: b/"+source)
		anybody.want(outcome, "GET /b/copy/"+source, "")
		var upload struct{ UploadId string }
		path := "/b/parts/" + source
		f.decode(f.want("200", "POST "+path+"?uploads", ""), &upload)
		f.want("200", "PUT "+path+"?partNumber=1&uploadId="+upload.UploadId, "", "X-Amz-Copy-Source: b/"+source)
		f.want("200", "POST "+path+"?uploadId="+upload.UploadId, "<C><Part><PartNumber>1</PartNumber><ETag>"+md5ETag("x")+"</ETag></Part></C>")
		anybody.want(outcome, "GET "+path, "")
	}

	f.put("k", "x", "X-Amz-Acl: public-read")
	f.shows("GET /b/k?acl", "AllUsers", true)
	f.shows("GET /b/private-dir/k?acl", "AllUsers", false)
}

func TestLimitedKeys(t *testing.T) {
	f := setUp(t)
	reader, limited := f.as("reader"), f.as("only-b")
	limited.put("k", "x")
	limited.shows("GET /", "<Name>b<", true)
	limited.shows("GET /", "<Name>ro<", false)
	for _, line := range []string{"GET /ro", "GET /ro/k", "PUT /b/copy", "PUT /b/copy?uploadId=1&partNumber=1"} {
		limited.want("AccessDenied", line, "", "X-Amz-Copy-Source: ro/k")
	}
	reader.changesNothing()
	reader.holds("k", "x")
}

func TestCORS(t *testing.T) {
	f := setUp(t)
	preflight := func(outcome, bucket, origin string) response {
		return f.as("").want(outcome, "OPTIONS /"+bucket+"/k?X-Amz-Algorithm=AWS4-HMAC-SHA256", "",
			"Origin: "+origin, "Access-Control-Request-Method: PUT", "Access-Control-Request-Headers: authorization")
	}
	f.set("b", func(s *share.Share) { s.CORS = []string{"https://app.test"} })
	preflight("AccessForbidden", "ro", "https://app.test")
	preflight("AccessForbidden", "b", "https://app.test.other.test")
	if r := preflight("200", "b", "https://app.test"); r.Get("Access-Control-Allow-Headers") != "authorization" || !strings.Contains(r.Get("Access-Control-Allow-Methods"), "PUT") {
		t.Error(r.Header)
	}
	for origin, want := range map[string]string{"https://app.test": "https://app.test", "null": ""} {
		if r := f.put("k", "x", "Origin: "+origin); r.Get("Access-Control-Allow-Origin") != want || r.Get("Vary") != "Origin" || r.Get("Access-Control-Allow-Credentials") != "" {
			t.Error(r.Header)
		}
	}
	f.as("").want("AccessDenied", "GET /b/k", "", "Origin: https://app.test")
	f.shows("GET /b?cors", "<AllowedOrigin>https://app.test<", true)
}

func TestRunningDownloads(t *testing.T) {
	f := setUp(t)
	f.put("k", noise(24<<20)) // more than the sockets hold
	set := func(change func(*share.Share)) func() { return func() { f.set("b", change) } }
	for i, c := range []struct {
		user      string
		meanwhile func()
		completes bool
	}{
		{"ann", func() { f.put("k", "", "X-Amz-Copy-Source: b/k", "X-Amz-Metadata-Directive: REPLACE") }, true},
		{"ann", set(func(s *share.Share) { s.ReadOnly, s.Public = true, true }), true},
		{"", set(func(s *share.Share) { s.Public = false }), false},
		{"ann", set(func(s *share.Share) { s.Allow = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")} }), false},
	} {
		resp, err := f.servers[0].Client().Do(f.as(c.user).request("GET /b/k", ""))
		f.check(err)
		if c.meanwhile(); !c.completes {
			testenv.Await(t, "the end of the download", func() bool { return f.active.Load() == 0 })
		}
		if _, err = io.Copy(io.Discard, resp.Body); resp.StatusCode != 200 || c.completes != (err == nil) {
			t.Errorf("case %d: status %d, %v", i, resp.StatusCode, err)
		}
		resp.Body.Close()
	}
}

func TestAddress(t *testing.T) {
	e := share.Endpoint{
		Exports: func() []*share.Export {
			return []*share.Export{{Share: share.Share{Name: "data"}}, {Share: share.Share{Name: "my.data"}}}
		},
		Hosts: func() (own, certified []string) {
			return []string{"n1", "own.test", "s3.own.test"}, []string{"*.wild.test", "data.alone.test", "both.test", "data.both.test", "www.own.test", "data.own.test"}
		},
	}
	for url, want := range map[string]string{
		"n1:7402/a/k": "a k", "[::1]:7402/a/k": "a k", "s3.own.test/a/k": "a k", "www.own.test/a/k": "a k", "s3.wild.test/a/k": "a k",
		"Data.N1.:7402/a/k": "data a/k", "my.data.n1/": "my.data ", "data.s3.own.test/k": "data k", "missing.n1/data/k": "missing data/k",
		"data.own.test/k": "data k", "data.own.test/my.data/k": "", "data.own.test/data/k": "",
		"data.alone.test/a/k": "a k", "data.wild.test/data/k": "data k", "data.wild.test/a/k": "", "data.both.test/a/k": "",
	} {
		host, path, _ := strings.Cut(url, "/")
		if bucket, key, err := address(e, host, "/"+path); (err != nil) != (want == "") || err == nil && bucket+" "+key != want {
			t.Errorf("%s: %q, %q, %v; want %q", url, bucket, key, err, want)
		}
	}
}
