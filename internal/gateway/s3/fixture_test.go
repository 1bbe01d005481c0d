package s3

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/md5"
	"crypto/sha256"
	"encoding/xml"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/s3/sigv4"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/share/sharetest"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

var users = map[string]inproc.Who{"ann": {UID: 1001, GID: 1001}, "bob": {UID: 1002, GID: 1002}, "root": {}, "reader": {}, "only-b": {}}

// fixture serves one directory through two nodes: as the bucket b, and as buckets with restrictions.
// Its requests come from user, through node. Without a user they are not signed.
type fixture struct {
	*testing.T
	cluster *sharefstest.Cluster
	tables  []*sharetest.Table
	servers []*httptest.Server
	export  *share.Export // b, on the first node
	files   *sharefs.View // root's view of b on the second node, as a program has it
	remove  func()        // removes the shares
	active  *atomic.Int32 // requests in the handlers
	user    string
	node    int
}

func setUp(t *testing.T) fixture {
	t.Parallel()
	f := fixture{T: t, cluster: sharefstest.NewCluster(t, 2), active: new(atomic.Int32), user: "ann"}
	removed := make(chan struct{})
	f.remove = sync.OnceFunc(func() { close(removed) })
	for _, node := range f.cluster.Nodes {
		table := sharetest.NewTable(node.Service, sharefstest.Root, removed, []share.Share{
			{Name: "b", S3: true},
			{Name: "far", S3: true, Allow: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}},
			{Name: "nfs", NFS: true},
			{Name: "ro", S3: true, ReadOnly: true},
		}...)
		exports := table.Exports()
		f.tables = append(f.tables, table)
		handler := Handler(share.Endpoint{Files: node.Service, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
			Exports: table.Exports, Confirm: func(context.Context) error { return nil },
			Key: func(_ context.Context, id string) (share.Identity, error) {
				if who, ok := users[id]; ok {
					return share.Identity{Name: id, Who: who, Secret: "secret of " + id, ReadOnly: id == "reader", Shares: strings.Split(id, "only-")[1:]}, nil
				}
				return share.Identity{}, errs.NotFound.Err()
			}})
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			f.active.Add(1)
			defer f.active.Add(-1)
			handler.ServeHTTP(w, r)
		}))
		t.Cleanup(server.Close)
		f.servers, f.export, f.files = append(f.servers, server), cmp.Or(f.export, exports[0]), exports[0].FS.As(inproc.Who{})
	}
	return f
}

// set changes a share on both nodes.
func (f fixture) set(name string, change func(*share.Share)) {
	for _, table := range f.tables {
		table.Set(name, change)
	}
}

func (f fixture) as(user string) fixture { f.user = user; return f }
func (f fixture) via(node int) fixture   { f.node = node; return f }

func (f fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// request makes a signed request from a line such as "PUT /b/key?query" and headers such as "If-Match: *".
func (f fixture) request(line, body string, headers ...string) *http.Request {
	method, target, _ := strings.Cut(line, " ")
	r, err := http.NewRequest(method, f.servers[f.node].URL+target, strings.NewReader(body))
	f.check(err)
	r.Header.Set("X-Amz-Date", time.Now().UTC().Format("20060102T150405Z"))
	r.Header.Set("X-Amz-Content-Sha256", fmt.Sprintf("%x", sha256.Sum256([]byte(body))))
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Set(name, value)
	}
	if f.user == "" {
		return r
	}
	values := map[string]string{"host": r.Host}
	for name := range r.Header {
		values[strings.ToLower(name)] = r.Header.Get(name)
	}
	names := slices.Sorted(maps.Keys(values))
	text := method + "\n" + sigv4.EscapePath(r.URL.Path) + "\n" + strings.ReplaceAll(r.URL.Query().Encode(), "+", "%20") + "\n"
	for _, name := range names {
		text += name + ":" + values[name] + "\n"
	}
	text += "\n" + strings.Join(names, ";") + "\n" + values["x-amz-content-sha256"]
	scope := values["x-amz-date"][:8] + "/anywhere/s3/aws4_request"
	sum := []byte("AWS4secret of " + f.user)
	for _, step := range append(strings.Split(scope, "/"), fmt.Sprintf("AWS4-HMAC-SHA256\n%s\n%s\n%x", values["x-amz-date"], scope, sha256.Sum256([]byte(text)))) {
		h := hmac.New(sha256.New, sum)
		io.WriteString(h, step)
		sum = h.Sum(nil)
	}
	r.Header.Set("Authorization", fmt.Sprintf("AWS4-HMAC-SHA256 Credential=%s/%s, SignedHeaders=%s, Signature=%x", f.user, scope, strings.Join(names, ";"), sum))
	r.Header.Set("Accept-Encoding", "identity")
	return r
}

type response struct {
	http.Header
	outcome string // the error code, or else the status
	body    string
}

func (f fixture) send(r *http.Request) response {
	resp, err := f.servers[f.node].Client().Do(r)
	if err != nil {
		return response{outcome: err.Error()}
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return response{outcome: err.Error()}
	}
	var failure struct {
		XMLName xml.Name `xml:"Error"`
		Code    string
	}
	xml.Unmarshal(body, &failure)
	return response{resp.Header, cmp.Or(failure.Code, fmt.Sprint(resp.StatusCode)), string(body)}
}

// want sends a request and checks its outcome.
func (f fixture) want(outcome, line, body string, headers ...string) response {
	f.Helper()
	r := f.send(f.request(line, body, headers...))
	if r.outcome != outcome {
		f.Fatalf("%.100s %.200q: got %s, want %s: %.300s", line, headers, r.outcome, outcome, r.body)
	}
	return r
}

func (f fixture) decode(r response, result any) {
	f.Helper()
	f.check(xml.Unmarshal([]byte(r.body), result))
}

func (f fixture) put(key, content string, headers ...string) response {
	f.Helper()
	return f.want("200", "PUT /b/"+sigv4.EscapePath(key), content, headers...)
}

// holds checks an object's content through the other node.
func (f fixture) holds(key, content string) response {
	f.Helper()
	r := f.via(1-f.node).want("200", "GET /b/"+sigv4.EscapePath(key), "")
	if r.body != content {
		f.Fatalf("%q holds %.40q (%d bytes), want %.40q (%d bytes)", key, r.body, len(r.body), content, len(content))
	}
	return r
}

func (f fixture) stat(name string) sharefs.File {
	f.Helper()
	file, err := f.files.Walk(f.Context(), name)
	f.check(err)
	return file
}

func (f fixture) mkdir(name string, mode uint32) {
	f.Helper()
	_, err := f.files.Mkdir(f.Context(), f.stat(path.Dir(name)).ID, path.Base(name), mode)
	f.check(err)
}

// write writes to the start of a file in place, and creates it if necessary.
func (f fixture) write(name, content string) {
	f.Helper()
	file, _, err := f.files.Create(f.Context(), f.stat(path.Dir(name)).ID, path.Base(name), 0o644, false)
	f.check(err)
	open, err := f.files.Open(f.Context(), file.ID, false, true)
	f.check(err)
	defer open.Close()
	f.check(open.WriteAt(f.Context(), []byte(content), 0))
}

func (f fixture) setAttr(name string, s vfs.SetAttr) {
	f.Helper()
	_, err := f.files.SetAttr(f.Context(), f.stat(name).ID, s, 0)
	f.check(err)
}

func (f fixture) chmod(name string, mode uint32) {
	f.Helper()
	f.setAttr(name, vfs.SetAttr{Mask: meta.SetMode, Mode: mode})
}

// treeIs checks the paths of all files and directories, in the order of find.
func (f fixture) treeIs(want ...string) {
	f.Helper()
	var got []string
	var walk func(prefix string, dir sharefs.ID)
	walk = func(prefix string, dir sharefs.ID) {
		var children []child
		if file, err := f.files.Lookup(f.Context(), dir, stagingName); err == nil && prefix == "" { // listings omit it
			children = append(children, child{stagingName, file})
		}
		f.check(f.files.Names(f.Context(), dir, "", false, func(name string, file sharefs.File) bool {
			children = append(children, child{name, file})
			return true
		}))
		for _, c := range children {
			if got = append(got, prefix+c.name); c.file.IsDir() {
				walk(prefix+c.name+"/", c.file.ID)
			}
		}
	}
	if walk("", sharefstest.Root); !slices.Equal(got, want) {
		f.Fatalf("the share holds %q, want %q", got, want)
	}
}

func noise(n int) string {
	p := make([]byte, n)
	rand.NewChaCha8([32]byte{byte(n)}).Read(p)
	return string(p)
}

func md5ETag(content string) string { return fmt.Sprintf(`"%x"`, md5.Sum([]byte(content))) }
