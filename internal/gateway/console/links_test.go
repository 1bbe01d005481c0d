package console

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

// homes is a volume with the files ana/d/f and bob/d/f, and a visitor who is root.
type homes struct {
	*visitor
	cluster *sharefstest.Cluster
	volume  sharefs.ID
	view    *sharefs.View
}

func newHomes(t *testing.T) homes {
	r, c := newFileRig(t)
	h := homes{r.visitor(0), c, c.AddVolume(sharefstest.Root, "vol"), r.cfg.Files.As(inproc.Who{})}
	for name, uid := range map[string]uint32{"ana": 1000, "bob": 2000} {
		v := r.visitor(uid)
		v.want(200, "POST /api/files/mkdir?path=/vol&name="+name, "")
		v.want(200, "POST /api/files/mkdir?path=/vol/"+name+"&name=d", "")
		v.want(200, "PUT /api/files?path=/vol/"+name+"/d&name=f", name)
	}
	return h
}

func (h homes) id(path string) sharefs.ID {
	f, err := h.view.Walk(h.t.Context(), path)
	h.must(err)
	return f.ID
}

func (h homes) rename(dir, from, to string) {
	h.must(h.view.Rename(h.t.Context(), h.id(dir), from, h.id(dir), to, true))
}

// replaceByLink keeps what had the name as "moved".
func (h homes) replaceByLink(dir, name, target string) {
	h.rename(dir, name, "moved")
	_, err := h.view.Symlink(h.t.Context(), h.id(dir), name, target)
	h.must(err)
}

func (h homes) untouched(dir, contents string) {
	h.t.Helper()
	if got, entries := h.read(dir+"/f"), h.list("path="+dir).Entries; got != contents || len(entries) != 1 {
		h.t.Errorf("%s has %v, and f holds %q", dir, entries, got)
	}
}

const (
	restoreAnas = "POST /api/files/restore?path=/vol/.snapshot/s/ana/d/f"
	replaceAnas = "PUT /api/files?path=/vol/ana/d&name=f&replace=true"
)

func TestChangesFollowNoLink(t *testing.T) {
	for _, link := range []struct{ dir, name, target string }{{"vol", "ana", "bob"}, {"vol/ana", "d", "../bob/d"}, {"vol/ana/d", "f", "../../bob/d/f"}} {
		t.Run(link.name, func(t *testing.T) {
			h := newHomes(t)
			h.cluster.Snapshot(h.volume, "s")
			h.replaceByLink(link.dir, link.name, link.target)
			h.want(409, restoreAnas, "")
			h.want(409, replaceAnas, "new")
			if got := h.read("/vol/ana/d/f"); got != "bob" {
				t.Errorf("a download through the link: %q", got)
			}
			const remove = "POST /api/files/remove?path=/vol/ana/d/f"
			if link.name == "f" {
				h.want(200, remove, "") // the link itself
			} else {
				for _, line := range []string{remove, "PUT /api/files?path=/vol/ana/d&name=g", "POST /api/files/mkdir?path=/vol/ana/d&name=g"} {
					h.want(409, line, "")
				}
				if got := h.want(200, "GET /api/files?path=/vol/ana/d", ""); got != `{"redirect":"/vol/bob/d"}` {
					t.Errorf("a listing through the link: %s", got)
				}
			}
			h.untouched("/vol/bob/d", "bob")
		})
	}
}

// A link in a snapshot must not make another user's file pass for an earlier version.
func TestVersionsFollowNoLink(t *testing.T) {
	h := newHomes(t)
	h.replaceByLink("vol/ana", "d", "../bob/d")
	h.cluster.Snapshot(h.volume, "s")
	h.daemon.volumes.snapshots = []*api.Snapshot{{Name: "s", Path: []byte("/unum/vol/.snapshot/s")}}
	h.rename("vol/ana", "d", "link")
	h.rename("vol/ana", "moved", "d")
	if got := h.want(200, "GET /api/files/versions?path=/vol/ana/d/f", ""); got != "[]" {
		t.Errorf("versions: %s", got)
	}
	h.want(409, restoreAnas, "")
	h.untouched("/vol/ana/d", "ana")
}

func TestRestoreIntoReplacedFolder(t *testing.T) {
	h := newHomes(t)
	h.cluster.Snapshot(h.volume, "s")
	h.rename("vol/ana", "d", "moved")
	h.rig.visitor(1000).want(200, "POST /api/files/mkdir?path=/vol/ana&name=d", "")
	h.want(200, restoreAnas, "")

	h.rename("vol", "ana", "moved")
	h.rename("vol", "bob", "ana")
	h.want(409, restoreAnas, "")
	h.untouched("/vol/ana/d", "bob")
}

func TestFolderReplacedDuringUpload(t *testing.T) {
	h := newHomes(t)
	// The server asks for the body only after it has looked at the destination.
	req := h.request(replaceAnas, readerFunc(func([]byte) (int, error) {
		h.replaceByLink("vol/ana", "d", "../bob/d")
		return 0, io.EOF
	}))
	req.Header.Set("Expect", "100-continue")
	req.ContentLength, req.TransferEncoding = -1, []string{"chunked"}
	h.client.Transport.(*http.Transport).ExpectContinueTimeout = time.Minute
	if resp, body := h.do(req); resp.StatusCode != 409 || !strings.Contains(body, "in the meantime") {
		t.Errorf("status %d: %s", resp.StatusCode, body)
	}
	h.untouched("/vol/bob/d", "bob")
	h.untouched("/vol/ana/moved", "ana")
}
