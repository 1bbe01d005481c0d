package localcopy

import (
	"cmp"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// touchDelay is how old the time that touch sets can be when the request arrives.
const touchDelay = time.Second

// products are the first bytes of what compilers write: ELF, archives, LLVM bitcode, precompiled headers, Java classes,
// WebAssembly and PDF.
var products = []string{"\x7fELF", "!<arch>\n", "!<thin>\n", "BC\xc0\xde", "gpch", "CPCH", "\xca\xfe\xba\xbe", "\x00asm", "%PDF-"}

// setsPresentTime reports whether an operation gives a file the present time, rather than one that a program has chosen.
func setsPresentTime(op *meta.Op) bool {
	if op.Kind == meta.OpSetAttr && op.Mask&meta.SetMtime != 0 {
		return op.Atime == op.Mtime && time.Duration(op.Time-op.Mtime).Abs() < touchDelay
	}
	return op.Kind == meta.OpCreate || op.Kind == meta.OpWrite || op.Kind == meta.OpPunch || op.Kind == meta.OpSetAttr && op.Mask&meta.SetSize != 0
}

// SetBuilt records whether a file is about to be written by a build, which makes it a product whatever its content.
func (e *Editor) SetBuilt(id ids.Inode, built bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if n := e.tree.node(id); n != nil && n.Built != built {
		n.Built = built
		e.store.markHint(n.ID)
	}
}

// AdvanceTimes is called when the volume becomes reachable. It moves the modification times of pending edits to the
// present, in their order, so that make finds them newer than what other nodes have built meanwhile.
//
// Products, and new files that precede every edit, keep their times: they may be built from sources that another node has
// edited since.
func (e *Editor) AdvanceTimes() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.pending.isDisconnected() {
		return
	}
	e.tree.sealAll()
	files := slices.DeleteFunc(e.pending.dirtyNodes(), func(n *node) bool {
		in, _ := e.repos.locate(n.name()) // they compare their own times with those of the files that they track
		return !n.isFile() || !n.alive() || n.Remote != 0 && !n.differs() || n.Written == 0 || n.Written != n.Cur.Attr.Mtime ||
			in.top != nil || n.Built || n.cached() && e.chunks.startsWith(n.Cur.Data, products...)
	})
	slices.SortStableFunc(files, func(a, b *node) int { return cmp.Compare(a.Written, b.Written) })
	now, edited := e.now(), false
	for i, n := range files {
		if edited = edited || e.pending.was(n.name()) != nil || n.Remote != 0; edited {
			n.Written = max(n.Written, now.Add(time.Duration(i-len(files))*time.Microsecond).UnixNano())
			n.Cur.Attr.Mtime = n.Written
			e.tree.markUnsaved(n)
		}
	}
}
