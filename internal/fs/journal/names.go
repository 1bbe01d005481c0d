package journal

import (
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Transient returns the inodes that changes of names make and remove again, with nobody to keep
// them. No other node can ever see these: what was written to them need not be shipped.
func Transient(names []meta.Op) map[ids.Inode]bool {
	if !slices.ContainsFunc(names, Unnames) {
		return nil
	}
	links, gone := map[ids.Inode]int{}, map[ids.Inode]bool{}
	unname := func(op *meta.Op, ino ids.Inode) {
		if links[ino] == 0 { // not made here
			return
		}
		if links[ino]--; links[ino] == 0 && len(op.Keep) == 0 {
			gone[ino] = true
		}
	}
	for i := range names {
		switch op := &names[i]; {
		case op.Kind == meta.OpCreate, op.Kind == meta.OpLink && links[op.Ino] > 0:
			links[op.Ino]++
		case op.Kind == meta.OpUnlink:
			unname(op, op.Ino)
		case op.Kind == meta.OpRename:
			unname(op, op.ToIno)
		}
	}
	return gone
}

// Unnames reports whether a change takes a name from an inode.
func Unnames(op meta.Op) bool { return op.Unnames() != 0 }

// Arrange puts changes of names, and the operations of files that are shipped with them, in
// the order of a log record: one on a new file comes after its creation. Attributes are set
// before a later change of names has moved the file's ctime, or after all of them, so that
// this is what programs here have seen.
func Arrange(names []meta.Op, files []*File) []meta.Op {
	made := make(map[ids.Inode][]meta.Op, len(files))
	for i := range names {
		if names[i].Kind == meta.OpCreate {
			made[names[i].Ino] = nil
		}
	}
	all := len(names)
	for _, f := range files {
		all += len(f.Ops)
	}
	ops := make([]meta.Op, 0, all)
	var last []*meta.Op
	for _, f := range files {
		body := f.Ops
		if n := len(body); n > 0 && body[n-1].Kind == meta.OpSetAttr && body[n-1].Mask != meta.SetSize {
			if f.Attr.Ctime > f.Named {
				last = append(last, &body[n-1])
				body = body[:n-1]
			} else {
				body[n-1].Time = 0
			}
		}
		if _, new := made[f.Ino]; new {
			made[f.Ino] = body
		} else {
			ops = append(ops, body...)
		}
	}
	for i := range names {
		ops = append(ops, names[i])
		if names[i].Kind == meta.OpCreate {
			ops = append(ops, made[names[i].Ino]...)
		}
	}
	for _, op := range last {
		ops = append(ops, *op)
	}
	return ops
}

// MergeTimes saves an operation for each packed file that was only created and written: the write sets the times.
func MergeTimes(files []*File) {
	for _, f := range files {
		a, ops := &f.Attr, f.Ops
		if len(ops) == 2 && ops[0].Kind == meta.OpWrite && ops[1].Kind == meta.OpSetAttr && ops[1].Mask == meta.SetMtime &&
			f.Named == a.Btime && a.Ctime > a.Btime && a.Mtime == a.Ctime {
			ops[0].Time, f.Ops = a.Ctime, ops[:1]
		}
	}
}

// namesDescribed is how many name changes Describe lists individually.
const namesDescribed = 20

// Describe lists name changes for a message.
func Describe(names []meta.Op) string {
	var out []string
	for i := range names {
		if i == namesDescribed {
			return fmt.Sprintf("%s, and %d more", strings.Join(out, ", "), len(names)-i)
		}
		op := &names[i]
		switch op.Kind {
		case meta.OpCreate:
			out = append(out, fmt.Sprintf("%q made", op.Name))
		case meta.OpUnlink, meta.OpRmdir:
			out = append(out, fmt.Sprintf("%q removed", op.Name))
		case meta.OpRename:
			out = append(out, fmt.Sprintf("%q renamed to %q", op.Name, op.ToName))
		case meta.OpLink:
			out = append(out, fmt.Sprintf("%q linked", op.Name))
		case meta.OpSetXattr, meta.OpRemoveXattr:
			out = append(out, fmt.Sprintf("attribute %q of inode %d", op.Name, op.Ino))
		default:
			out = append(out, fmt.Sprintf("attributes of directory %d", op.Ino))
		}
	}
	return strings.Join(out, ", ")
}
