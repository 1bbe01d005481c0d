package webdav

import (
	"context"
	"encoding/xml"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/share/sharetest"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

var users = map[string]inproc.Who{"ana": {UID: 1000, GID: 1000}, "ben": {UID: 1001, GID: 1001}, "reader": {}, "only-s": {}}

// rig serves one directory through two nodes: as the share s, read-only as ro, to other clients as far, and without
// WebDAV as nfs.
type rig struct {
	*testing.T
	cluster    *sharefstest.Cluster
	root       sharefs.ID
	local      *sharefs.View // the superuser on the second node
	tables     []*sharetest.Table
	remove     func()
	ana, ben   client // through the first node
	ana2, ben2 client // through the second
}

func newRig(t *testing.T) *rig {
	t.Parallel()
	return startRig(t)
}

func startRig(t *testing.T) *rig {
	r := &rig{T: t, cluster: sharefstest.NewCluster(t, 2)}
	r.local = r.cluster.Nodes[1].Service.Open(sharefs.Options{Root: sharefstest.Root}).As(inproc.Who{})
	dir, err := r.local.Mkdir(t.Context(), sharefstest.Root, "shared", 0o777)
	r.must(err)
	r.must(r.local.Sync(t.Context(), dir.ID))
	r.root = dir.ID
	removed := make(chan struct{})
	r.remove = sync.OnceFunc(func() { close(removed) })
	var urls []string
	for _, node := range r.cluster.Nodes {
		table := sharetest.NewTable(node.Service, r.root, removed, []share.Share{
			{Name: "far", WebDAV: true, Allow: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}},
			{Name: "nfs", NFS: true}, {Name: "ro", WebDAV: true, ReadOnly: true}, {Name: "s", WebDAV: true},
		}...)
		r.tables = append(r.tables, table)
		h := Handler(share.Endpoint{Exports: table.Exports, Confirm: func(context.Context) error { return nil }, Key: key, Log: slog.New(slog.NewTextHandler(t.Output(), nil))})
		server := httptest.NewServer(h)
		t.Cleanup(func() {
			r.remove()
			server.Close()
			for _, s := range h.(*handler).locks {
				s.unpinAll()
			}
		})
		urls = append(urls, server.URL)
	}
	r.ana, r.ben, r.ana2, r.ben2 = client{t, urls[0], "ana"}, client{t, urls[0], "ben"}, client{t, urls[1], "ana"}, client{t, urls[1], "ben"}
	return r
}

// set changes a share on both nodes.
func (r *rig) set(name string, change func(*share.Share)) {
	for _, table := range r.tables {
		table.Set(name, change)
	}
}

func (s *shareLocks) unpinAll() {
	s.mu.Lock()
	pins := maps.Clone(s.pins)
	s.mu.Unlock()
	for token := range pins {
		s.unpin(token)
	}
}

func key(_ context.Context, id string) (share.Identity, error) {
	if who, ok := users[id]; ok {
		return share.Identity{Name: id, Who: who, Secret: "secret of " + id, ReadOnly: id == "reader", Shares: strings.Split(id, "only-")[1:]}, nil
	} else if id == "unsure" {
		return share.Identity{}, errs.NoQuorum.Err()
	}
	return share.Identity{}, errs.NotFound.Err()
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// file returns a file of the share as a program on a node sees it.
func (r *rig) file(path string) sharefs.File {
	r.Helper()
	f, err := r.local.Walk(r.Context(), "shared/"+path)
	r.must(err)
	return f
}

func (r *rig) chmod(path string, mode uint32) {
	r.Helper()
	_, err := r.local.SetAttr(r.Context(), r.file(path).ID, vfs.SetAttr{Mask: meta.SetMode, Mode: mode}, 0)
	r.must(err)
}

func (r *rig) symlink(name, target string) {
	r.Helper()
	_, err := r.local.Symlink(r.Context(), r.root, name, target)
	r.must(err)
}

type client struct {
	t         *testing.T
	url, user string
}

type reply struct {
	*http.Response
	body string
}

// request takes headers as "Name: value".
func (c client) request(method, path string, body io.Reader, headers ...string) *http.Request {
	req, err := http.NewRequest(method, c.url+path, body)
	if err != nil {
		panic(err)
	}
	if c.user != "" {
		req.SetBasicAuth(c.user, "secret of "+c.user)
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}
	return req
}

func (c client) send(req *http.Request) reply {
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return reply{&http.Response{}, err.Error()}
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return reply{&http.Response{}, err.Error()}
	}
	return reply{resp, string(body)}
}

func (c client) do(method, path, body string, headers ...string) reply {
	return c.send(c.request(method, path, strings.NewReader(body), headers...))
}

func (c client) want(status int, method, path, body string, headers ...string) reply {
	c.t.Helper()
	got := c.do(method, path, body, headers...)
	if got.StatusCode != status {
		c.t.Fatalf("%s: %s %s %q: status %d, want %d: %s", c.user, method, path, headers, got.StatusCode, status, got.body)
	}
	return got
}

func (c client) has(path, content string) {
	c.t.Helper()
	if got := c.want(200, "GET", path, "").body; got != content {
		c.t.Fatalf("%s has %.40q, want %.40q", path, got, content)
	}
}

// lists checks the names of a directory's entries, in byte order.
func (c client) lists(dir string, names ...string) {
	c.t.Helper()
	var listing struct {
		Hrefs []string `xml:"response>href"`
	}
	if err := xml.Unmarshal([]byte(c.want(207, "PROPFIND", dir, "", "Depth: 1").body), &listing); err != nil {
		c.t.Fatal(err)
	}
	var got []string
	for _, href := range listing.Hrefs[1:] {
		name, _ := url.PathUnescape(strings.TrimPrefix(href, listing.Hrefs[0]))
		got = append(got, name)
	}
	if strings.Join(got, "|") != strings.Join(names, "|") {
		c.t.Fatalf("%s lists %q, want %q", dir, got, names)
	}
}

// race sends 32 requests at once, and counts their statuses.
func (r *rig) race(send func(c client, i int) reply) map[int]int {
	var wg sync.WaitGroup
	var mu sync.Mutex
	statuses := map[int]int{}
	for i := range 32 {
		wg.Go(func() {
			got := send([]client{r.ana, r.ana2}[i%2], i)
			mu.Lock()
			defer mu.Unlock()
			statuses[got.StatusCode]++
		})
	}
	wg.Wait()
	return statuses
}
