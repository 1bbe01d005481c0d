package webdav

import (
	"encoding/xml"
	"net/http"
	"strconv"
	"time"

	dav "golang.org/x/net/webdav"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// maxListing bounds the entries of a directory that PROPFIND lists. It keeps about 300 bytes of each in memory.
const maxListing = 1_000_000

func davName(local string) xml.Name { return xml.Name{Space: davSpace, Local: local} }

// readPropfind reads the body of PROPFIND, and reports whether the request includes a directory's entries.
func readPropfind(r *http.Request, isDir bool) (doc document, entries bool, err error) {
	if doc, err = readXML(r.Body); err != nil {
		return doc, false, err
	}
	if depth := r.Header.Get("Depth"); isDir && depth != "0" && depth != "1" {
		return doc, false, refuse(http.StatusForbidden, "PROPFIND of a directory needs Depth: 0 or 1")
	}
	return doc, isDir && r.Header.Get("Depth") == "1", nil
}

func (q *request) propfind() error {
	f, err := q.resolve(q.path)
	if err != nil {
		return err
	}
	doc, entries, err := readPropfind(q.Request, f.IsDir())
	if err != nil {
		return err
	}
	lib := newLibrary(q.urlPath(q.path), f)
	if lib.properties, err = q.propertySource(doc); err != nil {
		return err
	}
	if entries {
		if err := q.list(f, lib); err != nil {
			return err
		}
	}
	return lib.serve(q.w, q.Request, doc)
}

// list adds the files and directories in dir.
func (q *request) list(dir sharefs.File, lib *library) error {
	return q.each(entry{path: q.path, file: &dir}, 0, func(e entry) error {
		if len(lib.entries) == maxListing {
			return refuse(http.StatusInsufficientStorage, "the directory has more than %d entries", maxListing)
		}
		if e.file.Transferable() {
			lib.add(e.name, *e.file)
		}
		return nil
	})
}

// propertySource returns the source of the properties that the library lacks. It reads only what doc asks for.
func (q *request) propertySource(doc document) (func(*resource) ([]dav.Property, error), error) {
	all := !doc.elements[davName("prop")]
	dead := all
	for name := range doc.elements {
		dead = dead || name.Space != davSpace
	}
	var locks lockTable
	if !q.anonymous && (all || doc.elements[davName("lockdiscovery")]) { // a lock names its owner
		var err error
		if locks, _, err = q.store.load(q.ctx); err != nil {
			return nil, err
		}
	}
	quota := doc.elements[davName("quota-available-bytes")] || doc.elements[davName("quota-used-bytes")]
	quotas := map[uint64][]dav.Property{} // by volume
	return func(r *resource) ([]dav.Property, error) {
		path := q.path
		if r.name != "" {
			path = path.child(r.name)
		}
		props := []dav.Property{
			liveProperty("creationdate", time.Unix(0, r.file.Btime).UTC().Format(time.RFC3339)),
			liveProperty("lockdiscovery", q.lockDiscovery(locks, path)),
		}
		if quota && r.file.IsDir() {
			volume, _ := r.file.FSID()
			if quotas[volume] == nil {
				var err error
				if quotas[volume], err = q.quota(r.file.ID); err != nil {
					return nil, err
				}
			}
			props = append(props, quotas[volume]...)
		}
		if !dead {
			return props, nil
		}
		stored, err := q.visibleProperties(r.file.ID)
		for _, value := range stored {
			if p, ok := decodeProperty(value); ok {
				if p.XMLName == windowsMtime { // the file may have changed since
					p.InnerXML = []byte(r.ModTime().UTC().Format(http.TimeFormat))
				}
				props = append(props, p)
			}
		}
		return props, err
	}, nil
}

func liveProperty(name, value string) dav.Property {
	return dav.Property{XMLName: davName(name), InnerXML: []byte(value)}
}

func (q *request) lockDiscovery(locks lockTable, p resourcePath) string {
	if len(locks) == 0 {
		return ""
	}
	d := digest(p)
	if l := locks.first(func(l *lock) bool { return l.covers(d) }); l != nil {
		return q.activeLock(l, p)
	}
	return ""
}

// quota returns the properties of RFC 4331 for a directory's volume.
func (q *request) quota(dir sharefs.ID) ([]dav.Property, error) {
	s, err := q.view.StatFS(q.ctx, dir)
	if errs.Has(err, errs.Stale) { // the directory was removed after it was listed
		return nil, nil
	}
	return []dav.Property{
		liveProperty("quota-available-bytes", strconv.FormatUint(s.Avail*uint64(s.BlockSize), 10)),
		liveProperty("quota-used-bytes", strconv.FormatUint((s.Blocks-min(s.Free, s.Blocks))*uint64(s.BlockSize), 10)),
	}, err
}

func (q *request) proppatch() error {
	f, err := q.resolve(q.path)
	if err != nil {
		return err
	}
	doc, err := readXML(q.Body)
	if err != nil {
		return err
	}
	if err := q.mayWrite(f); err != nil {
		return err
	}
	if _, err := q.admit(&f, contentOnly); err != nil {
		return err
	}
	lib := newLibrary(q.urlPath(q.path), f)
	lib.patch = func(patches []dav.Proppatch) ([]dav.Propstat, error) { return q.patchProperties(f, patches) }
	return lib.serve(q.w, q.Request, doc)
}

// listShares answers PROPFIND of the server's root, which Windows sends before it opens a share.
func listShares(w http.ResponseWriter, r *http.Request, who inproc.Who, exports []*share.Export) error {
	doc, entries, err := readPropfind(r, true)
	if err != nil {
		return err
	}
	var top sharefs.File
	top.Mode = unix.S_IFDIR
	lib := newLibrary("/", top)
	lib.properties = func(*resource) ([]dav.Property, error) { return nil, nil }
	if !entries {
		exports = nil
	}
	for _, e := range exports {
		if root, err := e.FS.As(who).Root(r.Context()); err == nil {
			lib.add(e.Name, root)
		} else if !errs.Has(err, errs.Stale) { // else the share's directory was removed
			return err
		}
	}
	return lib.serve(w, r, doc)
}
