package lostfiles

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// incomplete ends the name of a restored file that lacks some of its content.
const incomplete = ".incomplete"

// ErrPartial says that some files or some of their content are missing. Restore has explained that in its problems.
var ErrPartial = errors.New("the lost changes are restored only in part")

// Restore creates dir, and writes the files of a loss below it. It lists the files on out, and what they lack on problems.
func Restore(ctx context.Context, connect api.Connector, id uint64, dir string, out, problems io.Writer) error {
	r := &restorer{dir: dir, out: out, problems: problems}
	err := connect(ctx, func(c *api.Client) error {
		list, err := c.Lost.List(ctx, &api.ListLostRequest{})
		for _, x := range list.GetRests() {
			if x.Id == id && x.Part {
				r.truncated, r.overflowed = x.Expires == nil, x.Expires != nil
			}
		}
		return err
	})
	if err == nil {
		err = connect(ctx, func(c *api.Client) error { return Read(ctx, c, id, true, r.beginFile, r.writePiece) })
	}
	return r.end(id, err)
}

// restorer writes the files of one loss. A file gets its real name only when it is known to be whole.
type restorer struct {
	dir           string
	out, problems io.Writer
	truncated     bool // the daemon ended while it saved the changes
	overflowed    bool // the node had no space for the later changes

	below   *os.Root
	damaged int // files
	dirs    []restoredDir

	// The current file.
	as      *api.LostFile
	f       *os.File
	gone    []span // ranges whose earlier content is stored nowhere
	written []span
}

// span is the bytes of a file from one offset up to another.
type span struct{ from, to uint64 }

// merged returns the union of spans, in order.
func merged(spans []span) (out []span) {
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	for _, s := range spans {
		if last := len(out) - 1; last >= 0 && s.from <= out[last].to {
			out[last].to = max(out[last].to, s.to)
		} else {
			out = append(out, s)
		}
	}
	return out
}

// missing lists the ranges of the current file that are gone and that no change has overwritten.
func (r *restorer) missing() (list []string) {
	written := merged(r.written)
	for _, g := range merged(r.gone) {
		for at, end := g.from, min(g.to, r.as.Size); at < end; {
			switch {
			case len(written) > 0 && written[0].to <= at:
				written = written[1:]
			case len(written) > 0 && written[0].from <= at:
				at = written[0].to
			default:
				to := end
				if len(written) > 0 {
					to = min(to, written[0].from)
				}
				list, at = append(list, fmt.Sprintf("%d-%d", at, to-1)), to
			}
		}
	}
	return list
}

func (r *restorer) beginFile(x *api.LostFile) (err error) {
	if err := r.finishFile(false); err != nil {
		return err
	}
	if r.below == nil {
		if err := os.Mkdir(r.dir, 0o700); err != nil {
			return &errs.Error{Op: "create the directory", Subject: r.dir, Class: errs.ClassOf(err), Err: err, Remedy: "--to DIR, with a new directory in a place where you can write"}
		}
		if r.below, err = openMade(r.dir); err != nil {
			return err
		}
	}
	if x.Attributes {
		fmt.Fprintf(r.out, "%s: only mode, owner or times were changed (%04o, %d:%d); not written\n", Name(string(x.Path), x.Inode), x.Mode&07777, x.Uid, x.Gid)
		return nil
	}
	if kind := x.Mode & syscall.S_IFMT; kind != 0 && kind != syscall.S_IFREG {
		return r.restoreSpecial(x)
	}
	r.as, r.gone, r.written = x, nil, nil
	if x.Bare {
		r.gone = []span{{0, x.Size}}
	}
	r.f, err = r.below.OpenFile(r.workName(), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	return err
}

// workName is the name of the current file while it is being written.
func (r *restorer) workName() string { return Name("", r.as.Inode) + incomplete }

func (r *restorer) writePiece(p *api.ReadLostResponse) error {
	if r.f == nil {
		return nil
	}
	if len(p.Data) == 0 {
		r.gone = append(r.gone, span{p.Offset, p.Offset + p.Length})
		return nil
	}
	r.written = append(r.written, span{p.Offset, p.Offset + uint64(len(p.Data))})
	_, err := r.f.WriteAt(p.Data, int64(p.Offset))
	return err
}

// finishFile closes and names the current file; cut says that some of its changes may not have been saved.
func (r *restorer) finishFile(cut bool) error {
	f, as := r.f, r.as
	if f == nil {
		return nil
	}
	r.f = nil
	err := errors.Join(f.Truncate(int64(as.Size)), r.setAttributes(f, as))
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = r.below.Chtimes(r.workName(), as.Atime.AsTime(), as.Mtime.AsTime())
	}
	missing, suffix := r.missing(), ""
	if cut || as.Unfinished || len(missing) > 0 {
		suffix = incomplete
	}
	name := r.freeName(suffix)
	if err == nil {
		err = r.below.Rename(r.workName(), name)
	}
	if err != nil {
		return errs.Wrap(err, "restore", string(as.Path))
	}
	shown := Name(filepath.Join(r.dir, name), as.Inode)
	fmt.Fprintln(r.out, shown)
	if len(missing) > 0 {
		r.damaged++
		fmt.Fprintf(r.problems, "unum: %s: the earlier content of bytes %s is gone, and reads as zeros\n", shown, strings.Join(missing, ","))
	} else if as.Unfinished {
		r.damaged++
		fmt.Fprintf(r.problems, "unum: %s: it was still being written, or its saved data is damaged\n", shown)
	}
	return r.link(name, suffix)
}

// freeName returns a name for the current file. Its own may be taken, because a removed file or directory had it too.
func (r *restorer) freeName(suffix string) string {
	path, inode := string(r.as.Path), Name("", r.as.Inode)
	if path != "" && r.below.MkdirAll(filepath.Dir(path), 0o755) == nil {
		for _, name := range []string{path + suffix, path + "." + inode + suffix} {
			if _, err := r.below.Lstat(name); errors.Is(err, fs.ErrNotExist) {
				return name
			}
		}
	}
	return inode + suffix
}

// end closes what is open. err is the outcome of reading the changes, and the result is that of Restore.
func (r *restorer) end(id uint64, err error) error {
	if err == nil {
		err = errors.Join(r.finishFile(r.truncated), r.finishDirs())
	}
	if r.f != nil {
		err = errors.Join(err, r.f.Close())
	}
	if r.below != nil {
		err = errors.Join(err, r.below.Close())
	}
	if err != nil || r.damaged == 0 && !r.truncated && !r.overflowed {
		return errs.Wrap(err, "restore lost changes", fmt.Sprint(id))
	}
	if r.overflowed {
		fmt.Fprintln(r.problems, "unum: the node could not keep the later changes: files may be missing, or in an earlier state")
	}
	if r.truncated {
		fmt.Fprintln(r.problems, "unum: the daemon ended while it saved these changes: the last file may lack some, and further files may be missing")
	}
	fmt.Fprintf(r.problems, "unum: lost changes %d are restored only in part, and are still kept; files whose names do not end in %s are whole\n", id, incomplete)
	return ErrPartial
}
