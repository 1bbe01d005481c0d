package client

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A program that has closed its file, or exits without closing it, never hears that mapped pages were refused. They are
// therefore set aside with the file's other content when its last mapping is gone.

// maxRefused bounds the refused pages that a node keeps in memory, in bytes. Beyond it they are set aside in parts.
const maxRefused = 128 << 20

// refusedPages holds a node's refused pages until they are set aside.
type refusedPages struct {
	limit int // replaces maxRefused in tests

	mu    sync.Mutex // a leaf
	files map[*inode]*refusedFile
	bytes int
}

// refusedFile is the refused pages of one file.
type refusedFile struct {
	writer *fileWriter
	pages  *journal.Pending
	why    error
	split  bool // its pages are set aside in several parts
}

// add keeps pages, and reports whether they are the file's first.
func (r *refusedPages) add(fw *fileWriter, in *inode, off uint64, data []byte, why error) (first bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if first = r.files[in] == nil; first {
		if r.files == nil {
			r.files = map[*inode]*refusedFile{}
		}
		r.files[in] = &refusedFile{writer: fw, pages: journal.NewPending(), why: why}
	}
	p := r.files[in].pages
	r.bytes -= p.Bytes()
	p.Write(off, data, false)
	r.bytes += p.Bytes()
	return first
}

// drop forgets the pages of a range that a later change has replaced.
func (r *refusedPages) drop(in *inode, off, end uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if f := r.files[in]; f != nil && (end == journal.Uncut || f.pages.Touches(off, end)) {
		r.bytes -= f.pages.Bytes()
		f.pages.Drop(off, end)
		r.bytes += f.pages.Bytes()
	}
}

// take removes a file's pages, and reports whether it had any. last says that no more will follow.
func (r *refusedPages) take(in *inode, last bool) (f refusedFile, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	file := r.files[in]
	if file == nil {
		return f, false
	}
	if last {
		delete(r.files, in)
	}
	file.split = file.split || !last
	f, file.pages = *file, journal.NewPending()
	r.bytes -= f.pages.Bytes()
	return f, f.pages.Bytes() > 0
}

// saveExcess sets the pages of the file with the most aside, if all take too much memory.
func (r *refusedPages) saveExcess() {
	var largest *inode
	var file *refusedFile
	r.mu.Lock()
	if r.bytes > cmp.Or(r.limit, maxRefused) {
		for in, f := range r.files {
			if file == nil || f.pages.Bytes() > file.pages.Bytes() {
				largest, file = in, f
			}
		}
	}
	r.mu.Unlock()
	if file != nil {
		file.writer.saveRefused(largest, false)
	}
}

// saveAll precedes the end of a flusher's client.
func (r *refusedPages) saveAll(of *flusher) {
	r.mu.Lock()
	files := maps.Clone(r.files)
	r.mu.Unlock()
	for in, f := range files {
		if f.writer.flusher == of {
			f.writer.saveRefused(in, true)
		}
	}
}

// keepRefused keeps pages that came through a handle. The notice does not wait for the end of the mapping, which may be far off.
func (fw *fileWriter) keepRefused(in *inode, fh uint64, off uint64, data []byte, why error) {
	refused, first := &fw.cfg.totals.refused, false
	in.mu.Lock()
	for at, end := off, off+uint64(len(data)); at < end; {
		from, to := in.hold.Pages.Current(at, end)
		if at = to; from < to && refused.add(fw, in, from, data[from-off:to-off], why) {
			first = true
		}
	}
	in.mu.Unlock()
	if h := fw.recovery.handles.get(fh); first && h != nil && fw.cfg.Tell != nil {
		if opener := procinfo.StatusOf(int(h.slot[handleOpener].Load())); len(opener.Words("Name")) > 0 {
			fw.cfg.Tell(uint32(opener.Number("Uid", 0)), fw.backlog.inodes.path(in)+": "+pagesRefused(why))
		}
	}
	refused.saveExcess()
}

func pagesRefused(why error) string {
	return "writes through a memory mapping were refused: " + errs.Line(why)
}

// saveUnmapped sets a file's refused pages aside unless it can still be mapped for writing.
func (fw *fileWriter) saveUnmapped(in *inode) {
	if fw.droppedPages.Load() && fw.cfg.totals.refused.has(in) &&
		!slices.ContainsFunc(fw.recovery.handles.all(), func(h *handle) bool { return h.in == in && h.writes() }) {
		fw.saveRefused(in, true)
	}
}

func (r *refusedPages) has(in *inode) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.files[in] != nil
}

// saveRefused passes a file's refused pages to Config.SetAside.
func (fw *fileWriter) saveRefused(in *inode, last bool) {
	in.mu.Lock()
	refused, ok := fw.cfg.totals.refused.take(in, last)
	if !ok || in.attr.Nlink == 0 || fw.cfg.SetAside == nil { // nobody can miss the content of a removed file
		in.mu.Unlock()
		return
	}
	r := in.remains(in.changes.Flushing, in.changes.Pending)
	r.copyParts()
	in.mu.Unlock()
	if refused.split { // no version matches, so a restore does not present the part as the whole file
		r.parts, r.file = nil, lostfound.File{Attr: r.file.Attr}
		r.file.Attr.Version = 0
	}
	r.parts, r.file.After, r.file.Path = append(r.parts, refused.pages), true, fw.backlog.inodes.path(in)
	r.finish()
	fw.cfg.SetAside(lostfound.Rest{Group: fw.cfg.Group, Session: fw.sess.ID(), Time: now(), Why: pagesRefused(refused.why), Refused: true}, []lostfound.File{r.file})
}
