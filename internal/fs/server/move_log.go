package server

import (
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// maxLoggedMoves bounds a moveLog, to 3 MiB. At the bound it forgets the older half.
const maxLoggedMoves = 128 << 10

// moveLog lists the ranges of files that the leader has lately folded or relocated. Those commands recall no lease, and
// with the log a client that caches a whole file fetches only what has moved. The log is in memory only, so a client
// whose cursor it does not know fetches the file again. It records nothing until a client asks.
type moveLog struct {
	mu     sync.Mutex
	id     uint64      // 0 while it is not recording
	first  uint64      // the position of ranges[0]
	ranges []fileRange // only appended to, so readers need no lock
}

// record notes the moves of a command that has been applied.
func (m *moveLog) record(c *meta.Command) {
	if !movesContent(c) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.id == 0 {
		return
	}
	add := func(ino ids.Inode, e *meta.Extent) {
		if len(m.ranges) == maxLoggedMoves {
			m.first, m.ranges = m.first+maxLoggedMoves/2, slices.Clone(m.ranges[maxLoggedMoves/2:])
		}
		m.ranges = append(m.ranges, fileRange{ino: ino, Range: meta.Range{Off: e.Off, End: e.End()}})
	}
	for i := range c.Fold {
		add(c.Fold[i].Ino, &c.Fold[i].Extent)
	}
	if c.Relocate != nil {
		for i := range c.Relocate.Moves {
			add(c.Relocate.Moves[i].Ino, &c.Relocate.Moves[i].Old)
		}
	}
}

// doubt invalidates all cursors if a command with an unknown outcome has moves.
func (m *moveLog) doubt(c *meta.Command) {
	if movesContent(c) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.id, m.ranges = 0, nil
	}
}

func movesContent(c *meta.Command) bool { return len(c.Fold) > 0 || c.Relocate != nil }

// loggedMoves is the end of a moveLog, as one request sees it.
type loggedMoves struct {
	end      *MoveCursor // nil if the request has no cursor
	complete bool        // ranges has everything since the request's cursor
	ranges   []fileRange // of all files
}

// since returns the moves after a cursor, which may be nil. It must precede the view from which their extents are read.
func (m *moveLog) since(c *MoveCursor) loggedMoves {
	if c == nil {
		return loggedMoves{}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.id == 0 {
		m.id = rand.Uint64() | 1
	}
	l := loggedMoves{end: &MoveCursor{Log: m.id, Next: m.first + uint64(len(m.ranges))}}
	if l.complete = c.Log == m.id && m.first <= c.Next && c.Next <= l.end.Next; l.complete {
		l.ranges = m.ranges[c.Next-m.first:]
	}
	return l
}

// answer returns the extents of the file's moved ranges, or else the page that q asks for. Like a page, the reply ends
// once it has maxExtents or mostInline bytes of inline data.
func (l loggedMoves) answer(q *ExtentsRequest, v meta.View, mostInline int) (r ExtentsReply, err error) {
	if !l.complete {
		r, err = q.page(v, mostInline)
		r.Cursor = l.end
		return r, err
	}
	r.Followed, r.Cursor = true, l.end
	items, inline := 0, 0
	for i, moved := range l.ranges {
		if moved.ino != q.Ino {
			continue
		}
		if items >= maxExtents || inline >= mostInline {
			r.More, r.Cursor = true, &MoveCursor{Log: l.end.Log, Next: q.Since.Next + uint64(i)}
			break
		}
		es, err := v.ExtentsWithin(q.Ino, moved.Range, maxExtents+1)
		if err != nil {
			return ExtentsReply{}, err
		}
		if len(es) > maxExtents { // it has been overwritten in tiny pieces
			return loggedMoves{end: l.end}.answer(q, v, mostInline)
		}
		r.Extents, items = append(r.Extents, es...), items+max(1, len(es))
		for i := range es {
			inline += len(es[i].Data)
		}
	}
	return r, nil
}
