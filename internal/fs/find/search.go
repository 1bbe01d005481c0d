package find

import (
	"context"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/walk"
)

// Match is a selected file. Only a query for details fills more than its path.
type Match struct {
	Path  string `cbor:"1,keyasint,omitempty"`
	Mode  uint32 `cbor:"2,keyasint,omitempty"`
	UID   uint32 `cbor:"3,keyasint,omitempty"`
	GID   uint32 `cbor:"4,keyasint,omitempty"`
	Size  uint64 `cbor:"5,keyasint,omitempty"`
	Mtime int64  `cbor:"6,keyasint,omitempty"`
}

// Sink receives what a search finds.
type Sink interface {
	Match(Match)
	// Volume reports another volume in which the search continues.
	Volume(walk.Start)
	// Unreadable reports a directory whose entries were not searched, or not reliably.
	Unreadable(path string, why error)
	// Reached says that everything up to a position is reported. The search keeps updating that position. An error ends it.
	Reached(*walk.Position) error
}

// Search is a user's query in one volume.
type Search struct {
	User  meta.User     `cbor:"1,keyasint"`
	Query Query         `cbor:"2,keyasint"`
	From  walk.Start    `cbor:"3,keyasint"`
	After walk.Position `cbor:"4,keyasint"` // up to which an earlier attempt has reported results
}

// Run searches a view of s.From.Volume. It fails as walk.Walk.Run does. If files have moved across s.After, it ends by
// reporting walk.ErrChanged.
func (s *Search) Run(ctx context.Context, view meta.View, sink Sink) error {
	q := &s.Query
	var names []*matcher
	for _, p := range q.Names {
		m, err := p.compile()
		if err != nil {
			return err
		}
		names = append(names, m)
	}
	w := &walk.Walk{User: s.User, From: s.From, At: s.After, MaxDepth: q.MaxDepth, Attrs: q.needsAttrs()}
	if q.OneVolume && s.From.Depth > 0 {
		w.MaxDepth = s.From.Depth
	}
	w.Wants = func(name []byte, mode, depth uint32) bool {
		if depth < q.MinDepth || q.Types != 0 && q.Types&TypeBit(mode) == 0 {
			return false
		}
		for _, m := range names {
			if !m.match(name) {
				return false
			}
		}
		return true
	}
	w.Visit = func(f walk.File) error {
		wanted := !f.IsDir() && f.Depth > s.From.Depth || w.Wants([]byte(f.Name), f.Attr.Mode, f.Depth)
		if a := f.Attr; wanted && (a == nil || q.allowsAttrs(a)) {
			m := Match{Path: f.Path()}
			if q.Details {
				m = Match{m.Path, a.Mode, a.Uid, a.Gid, a.Size, a.Mtime}
			}
			sink.Match(m)
		}
		if f.Problem != nil {
			sink.Unreadable(f.Path(), f.Problem)
		}
		return sink.Reached(&w.At)
	}
	w.Mount = func(next walk.Start) error {
		sink.Volume(next)
		return sink.Reached(&w.At)
	}
	unchanged, err := w.Unchanged(ctx, view)
	if err != nil {
		return err
	}
	if err = w.Run(ctx, view); err == nil && !unchanged {
		sink.Unreadable(s.From.Path, walk.ErrChanged)
	}
	return err
}
