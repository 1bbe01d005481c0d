package archive

import (
	"context"
	"maps"
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

// Listed is a file in a listing. Its Path is relative to the selection.
type Listed struct {
	File
	Archive int // the last one in the chain that describes the file
}

// List returns the selected file first and, with children, the files directly in it. It reads no content, so the only
// losses are those of an archive without an index. Class NotFound: there is no such file.
func List(ctx context.Context, s Selection, children bool) (files []Listed, lost []Loss, err error) {
	p, l := &replay{Selection: s, ctx: ctx, top: nameFiles}, &lister{}
	l.replay = p
	if err := p.run(l, !children); err != nil {
		return nil, nil, err
	}
	for _, n := range p.nodes {
		if f, ok := l.files[n.paths[0]]; ok && p.lost[n.paths[0]] == nil {
			for _, name := range n.paths[1:] {
				l.files[name] = f
			}
		}
	}
	listed := func(name string) bool { return name == p.top || children && path.Dir(name) == p.top }
	for _, name := range slices.Sorted(maps.Keys(l.files)) {
		if f := l.files[name]; listed(name) && p.lost[name] == nil {
			f.Path = name[min(len(p.top)+1, len(name)):]
			files = append(files, f)
		}
	}
	lost = slices.DeleteFunc(p.losses(p.top), func(l Loss) bool { return !listed(path.Join(p.top, l.Path)) })
	return files, lost, nil
}

// lister keeps the latest entries of the files that a listing may show.
type lister struct {
	*replay
	files  map[string]Listed
	linked map[string]bool // a deeper file may have a further name in the listed directory
}

func (l *lister) begin() error {
	l.files, l.linked = map[string]Listed{}, map[string]bool{}
	for _, n := range l.nodes {
		if len(n.paths) > 1 {
			l.linked[n.paths[0]] = true
		}
	}
	return nil
}

func (l *lister) entry(archive int, r *indexRecord) error {
	if f := r.Step.File; !r.isPiece() && (f.Path == l.top || path.Dir(f.Path) == l.top || l.linked[f.Path]) {
		l.files[f.Path] = Listed{*f, archive}
	}
	return nil
}

func (l *lister) endArchive() error { return nil }

// IsDir reports whether the file is a directory.
func (f *File) IsDir() bool { return f.kind() == unix.S_IFDIR }

// SameVersion reports whether two files have the same size, modification time and other attributes.
func (f *File) SameVersion(other *File) bool { return f.Mtime == other.Mtime && alike(f, other) }
