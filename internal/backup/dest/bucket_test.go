package dest

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/s3"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

func want(t *testing.T, err error, class errs.Class) {
	t.Helper()
	if !errs.Has(err, class) || strings.Contains(err.Error(), "hunter2") {
		t.Fatalf("got %v, want an error of class %v without the secret", err, class)
	}
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// gateway serves the bucket b.
func gateway(t *testing.T) Credentials {
	files := sharefstest.NewCluster(t, 1).Nodes[0].Service
	exports := []*share.Export{{Share: share.Share{Name: "b", S3: true}, FS: files.Open(sharefs.Options{Root: sharefstest.Root})}}
	server := httptest.NewServer(s3.Handler(share.Endpoint{Files: files, Log: slog.New(slog.DiscardHandler),
		Exports: func() []*share.Export { return exports },
		Key: func(context.Context, string) (share.Identity, error) {
			return share.Identity{Name: "root", Secret: "hunter2"}, nil
		}}))
	t.Cleanup(server.Close)
	return Credentials{Endpoint: server.URL, KeyID: "root", Secret: "hunter2"}
}

func TestStores(t *testing.T) {
	ctx, credentials := t.Context(), gateway(t)
	bucket, err := NewBucket("s3://b/some/prefix/", credentials)
	ok(t, err)
	for _, s := range []Store{NewDir(disk.Real, t.TempDir()+"/new"), bucket} {
		lists := func(dir string, want map[string]int64) {
			t.Helper()
			if got, err := s.List(ctx, dir); err != nil || !maps.Equal(got, want) {
				t.Fatalf("%v: %q has %v, want %v: %v", s, dir, got, want, err)
			}
		}
		lists("", nil)
		lock, err := s.Lock(ctx)
		ok(t, err)
		ok(t, s.Put(ctx, "a/b/empty", nil))
		ok(t, s.Put(ctx, "a/x +y", []byte("older")))
		ok(t, s.Put(ctx, "a/x +y", []byte("new")))
		lists("a/", map[string]int64{"b/": 0, "x +y": 3})
		if got, err := s.Get(ctx, "a/x +y", 3); string(got) != "new" {
			t.Fatalf("%v: read %q: %v", s, got, err)
		}
		for off, want := range []string{"ne", "ew", "w", "", ""} {
			if got, err := s.GetRange(ctx, "a/x +y", int64(off), 2); err != nil || string(got) != want {
				t.Fatalf("%v: read %q at %d, want %q: %v", s, got, off, want, err)
			}
		}
		want(t, s.Create(ctx, "a/x +y", nil), errs.Exists)
		ok(t, AppendOnly(s).Put(ctx, "a/x +y", []byte("new")))
		want(t, AppendOnly(s).Put(ctx, "a/x +y", []byte("old")), errs.Exists)
		if times, err := s.Times(ctx, "a/"); err != nil || time.Since(times["x +y"]).Abs() > time.Hour {
			t.Fatalf("%v: stored at %v: %v", s, times, err)
		}
		_, err = s.GetRange(ctx, "a/none", 0, 1)
		want(t, err, errs.NotFound)
		_, err = s.Get(ctx, "a/x +y", 2)
		want(t, err, errs.Corrupt)
		for _, name := range []string{"a/b/empty", "a/b/", "a/x +y", "a/none"} {
			ok(t, s.Delete(ctx, name))
		}
		lists("a/", nil)
		_, err = s.Get(ctx, "a/x +y", 3)
		want(t, err, errs.NotFound)
		ok(t, lock.Check(ctx))
		ok(t, lock.Close())
		lists(leaseDir, nil)
	}
	bucket, _ = NewBucket("s3://none", credentials)
	_, err = bucket.Get(ctx, "a", 1)
	want(t, err, errs.Invalid)
	credentials.Secret += "x"
	bucket, _ = NewBucket("s3://b", credentials)
	want(t, bucket.Put(ctx, "a", nil), errs.Unauthorized)
}

// script answers requests in turn, with "STATUS BODY", "cut" or "stall", and repeats its last answer.
type script struct {
	header  http.Header // of every answer
	answers []string
	last    *http.Request
	calls   int
}

func (s *script) RoundTrip(r *http.Request) (*http.Response, error) {
	answer := s.answers[min(s.calls, len(s.answers)-1)]
	s.calls, s.last = s.calls+1, r
	reply := &http.Response{StatusCode: 200, Header: http.Header{"Location": {"/elsewhere"}}}
	maps.Copy(reply.Header, s.header)
	switch answer {
	case "stall":
		<-r.Context().Done()
		return nil, context.Cause(r.Context())
	case "cut":
		reply.Body = io.NopCloser(iotest.ErrReader(io.ErrUnexpectedEOF))
	default:
		fmt.Sscan(answer, &reply.StatusCode)
		reply.Body = io.NopCloser(strings.NewReader(answer[3:]))
	}
	return reply, nil
}

const (
	firstPage = "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>t +</NextContinuationToken><Contents><Key>p/a</Key></Contents></ListBucketResult>"
	lastPage  = "<ListBucketResult><CommonPrefixes><Prefix>p/b/</Prefix></CommonPrefixes></ListBucketResult>"
)

func TestUnreliableServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, err := NewBucket("s3://b/p", Credentials{Endpoint: "https://scripted.invalid", KeyID: "id", Secret: "hunter2"})
		ok(t, err)
		s := &script{answers: []string{"503", "stall", "200 " + firstPage, "cut", "429", "200 " + lastPage}}
		b.client.Transport, b.Unattended = s, true
		if got, err := b.List(t.Context(), ""); len(got) != 2 || s.last.URL.Query().Get("continuation-token") != "t +" {
			t.Fatalf("listed %v with %v: %v", got, s.last.URL, err)
		}
		for answer, class := range map[string]errs.Class{
			"stall": errs.Unavailable, "500": errs.Unavailable, "507": errs.NoSpace, "307": errs.Invalid, "404": errs.Invalid,
			"200 <html></html>": errs.Invalid,
			"200 <ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>":                                                                       errs.Invalid,
			"403 <Error><Code>QuotaExceeded</Code><Message>hunter2</Message></Error>":                                                                        errs.NoSpace,
			"403 <Error><Code>AccessDenied</Code><Message>Bucket size quota is reached, hunter2</Message></Error>":                                           errs.NoSpace,
			"403 <Error><Code>AccessDenied</Code><Message>Cannot upload files, storage cap exceeded.</Message></Error>":                                      errs.NoSpace,
			"403 <Error><Code>AccessDenied</Code><Message>Cannot download file, download bandwidth or transaction (Class B) cap exceeded.</Message></Error>": errs.Permission,
			"403 <Error><Code>InvalidObjectState</Code></Error>":                                                                                             errs.Permission,
			"403 <Error><Code>AccessDenied</Code></Error>":                                                                                                   errs.Unauthorized,
			"407": errs.Unauthorized, "501": errs.NotSupported,
		} {
			*s = script{answers: []string{answer}}
			_, err := b.List(t.Context(), "")
			if want(t, err, class); (s.calls > 1) != (class == errs.Unavailable) {
				t.Errorf("%s: %d requests", answer, s.calls)
			}
		}
	})
}

func scripted(t *testing.T, answers ...string) (*Bucket, *script) {
	b, err := NewBucket("s3://b/p", Credentials{Endpoint: "https://Scripted.invalid:443/", KeyID: "id", Secret: "hunter2"})
	ok(t, err)
	s := &script{answers: answers}
	b.client.Transport = s
	return b, s
}

func TestRetryTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			answers     []string
			header      http.Header
			unattended  bool
			fails       bool
			least, most time.Duration
		}{
			{[]string{"503", "200"}, http.Header{"Retry-After": {"300"}}, true, false, 5 * time.Minute, 5 * time.Minute},
			{[]string{"429", "200"}, http.Header{"Retry-After": {"Mon, 01 Jan 2035 00:02:00 GMT"}, "Date": {"Mon, 01 Jan 2035 00:00:00 GMT"}}, true, false, 2 * time.Minute, 2 * time.Minute},
			{[]string{"503"}, http.Header{"Retry-After": {"86400"}}, true, true, 0, 0},
			{append(slices.Repeat([]string{"stall"}, 10), "200"), nil, true, false, 10 * time.Minute, retryLimit},
			{[]string{"cut"}, nil, true, true, retryLimit, retryLimit + lastRetry},
			{[]string{"cut"}, nil, false, true, firstContactLimit, firstContactLimit + lastRetry},
		} {
			b, s := scripted(t, c.answers...)
			notes := 0
			s.header, b.Unattended, b.Notef = c.header, c.unattended, func(string, ...any) { notes++ }
			began := time.Now()
			err := b.Put(t.Context(), "a", nil)
			if took := time.Since(began); (err != nil) != c.fails || took < c.least || took > c.most || (notes > 0) != (took > 0) || notes > 15 {
				t.Errorf("%+v: %v after %v and %d notes", c, err, took, notes)
			}
		}
		b, _ := scripted(t, slices.Concat([]string{"200"}, slices.Repeat([]string{"503"}, 30), []string{"200"})...)
		ok(t, b.Put(t.Context(), "a", nil))
		ok(t, b.Put(t.Context(), "b", nil)) // a bucket that has answered is waited for
	})
}

func TestVersionedBucket(t *testing.T) {
	b, s := scripted(t, "200")
	s.header = http.Header{"X-Amz-Version-Id": {"v1"}}
	for name, version := range map[string]string{leaseDir + "a": "v1", presencePrefix + "a": "v1", "data/a": ""} {
		ok(t, b.Put(t.Context(), name, nil))
		if ok(t, b.Delete(t.Context(), name)); s.last.URL.Query().Get("versionId") != version || b.KeepsDeleted() {
			t.Errorf("%s was deleted by %v", name, s.last.URL)
		}
	}
	ok(t, b.Put(t.Context(), leaseDir+"a", nil))
	*s = script{answers: []string{"403", "204"}, header: http.Header{"X-Amz-Delete-Marker": {"true"}}} // Object Lock
	if ok(t, b.Delete(t.Context(), leaseDir+"a")); s.last.URL.RawQuery != "" || !b.KeepsDeleted() {
		t.Errorf("the last request was %v", s.last.URL)
	}
}

func TestAppendOnlyBucket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const missing = "404 <Error><Code>NoSuchKey</Code></Error>"
		for _, answers := range [][]string{{missing, "cut", "412", "200x"}, {missing, "cut", "403", "200x"}, {missing, "501", "200"}} {
			b, s := scripted(t, answers...)
			if err := AppendOnly(b).Put(t.Context(), "a", []byte("x")); err != nil || s.calls != len(answers) {
				t.Errorf("%q: %d requests: %v", answers, s.calls, err)
			}
		}
		b, _ := scripted(t, missing, "412", "200y")
		want(t, AppendOnly(b).Put(t.Context(), "a", []byte("x")), errs.Exists)
		if b.Endpoint() != "https://scripted.invalid" {
			t.Error(b.Endpoint())
		}
	})
}

// The file of a schedule has the proxy of the user who made it.
func TestStoredProxy(t *testing.T) {
	var asked atomic.Int32
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodConnect && r.Header.Get("Proxy-Authorization") != "" {
			asked.Add(1)
		}
		w.WriteHeader(http.StatusProxyAuthRequired)
	}))
	defer proxy.Close()
	c := Credentials{Endpoint: "https://bucket.invalid", KeyID: "id", Secret: "s"}
	t.Setenv("HTTPS_PROXY", strings.Replace(proxy.URL, "//", "//ana:hunter2@", 1))
	t.Setenv("NO_PROXY", "bucket.invalid")
	if direct, err := c.WithProxy(); err != nil || direct != c {
		t.Fatalf("despite NO_PROXY: %+v, %v", direct, err)
	}
	t.Setenv("NO_PROXY", "other.invalid")
	c, err := c.WithProxy()
	ok(t, err)
	t.Setenv("NO_PROXY", "*")
	c, err = ParseCredentials(string(c.File()))
	ok(t, err)
	b, err := NewBucket("s3://b", c)
	ok(t, err)
	if want(t, b.Put(t.Context(), "a", nil), errs.Unauthorized); asked.Load() != 1 {
		t.Errorf("the proxy got %d requests", asked.Load())
	}
	c.Proxy = "http://ana:hunter2@[::"
	_, err = NewBucket("s3://b", c)
	want(t, err, errs.Invalid)
}

func TestCredentials(t *testing.T) {
	c, err := ParseCredentials("# ours\r\nexport AWS_ACCESS_KEY_ID = id\r\nAWS_SECRET_ACCESS_KEY='hunter2='\n")
	if c != (Credentials{KeyID: "id", Secret: "hunter2="}) {
		t.Fatalf("%+v: %v", c, err)
	}
	_, err = ParseCredentials("hunter2=")
	want(t, err, errs.Invalid)
	for _, c.Endpoint = range []string{"", "host.invalid:9000", "https://id:hunter2@host.invalid"} {
		_, err = NewBucket("s3://b", c)
		want(t, err, errs.Invalid)
	}
	for _, address := range []string{"s3://", "s3://id:hunter2@b", "s3://b/../c", "s3://b//c", "b"} {
		_, _, err = SplitAddress(address)
		want(t, err, errs.Invalid)
	}
}

func FuzzParseCredentials(f *testing.F) {
	f.Add("export AWS_REGION=\"a\"\n# b\nAWS_SESSION_TOKEN='")
	f.Fuzz(func(t *testing.T, text string) {
		if c, err := ParseCredentials(text); err != nil {
			want(t, err, errs.Invalid)
		} else if strings.Contains(fmt.Sprint(c), "\n") {
			t.Errorf("a value spans lines: %q", c)
		}
	})
}

func FuzzParseListing(f *testing.F) {
	f.Add(firstPage)
	f.Add(strings.Replace(lastPage, "b/", "../b", 1))
	f.Fuzz(func(t *testing.T, text string) {
		sizes := map[string]entry{}
		parseListing([]byte(text), "p/", sizes)
		for name := range sizes {
			if name == "" || strings.Contains(name[:len(name)-1], "/") {
				t.Errorf("accepted %q", name)
			}
		}
	})
}
