package localcopy

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// queriesAtOnce is how many questions a rebase asks concurrently, which hides the latency of a weak link.
const queriesAtOnce = 16

// survey is what one rebase knows of the volume. The rules run under Copy.mu and cannot wait. A question
// without an answer therefore yields zero and sets blind; the rule then changes nothing, and runs again after the fetch.
type survey struct {
	mu      *sync.Mutex // Copy.mu
	remote  Remote
	chunks  *chunkStore
	tree    *tree
	fetcher *Fetcher

	answers map[query]*answer
	wanted  map[query]*answer
	blind   bool
	denied  error // a question that the volume refuses to answer
}

func (f *Fetcher) newSurvey() *survey {
	return &survey{mu: f.mu, remote: f.remote, chunks: f.chunks, tree: f.tree, fetcher: f,
		answers: map[query]*answer{}, wanted: map[query]*answer{}}
}

type queryKind uint8

const (
	askVersion queryKind = iota
	askEntries
	askSameAsBase
	askSameAsCur
	askSameAsUnstamped
	askContent   // of the version that askVersion has returned; same says that it still is that version
	askUnchanged // likewise, without the content
	askFill      // caches the node, if that is possible
)

type query struct {
	kind queryKind
	ino  ids.Inode
	id   ids.Inode // the node to compare with
}

type answer struct {
	err     error
	version *version // nil: the inode is gone
	entries map[string]ids.Inode
	data    *content // what was compared
	same    bool
	bytes   []byte
}

func (s *survey) ask(q query, data *content) *answer {
	a := s.answers[q]
	if a != nil && a.err == nil {
		return a
	}
	if s.blind = true; a == nil && s.wanted[q] == nil {
		s.wanted[q] = &answer{data: s.chunks.hold(data)}
	}
	return &answer{}
}

// version returns an inode's state in the volume, or nil if it is gone.
func (s *survey) version(ino ids.Inode) *version {
	if ino == 0 {
		return nil
	}
	return s.ask(query{kind: askVersion, ino: ino}, nil).version
}

// theirs returns a node's state in the volume, or nil if it has none.
func (s *survey) theirs(n *node) *version {
	if v := s.version(n.Remote); v != nil && n.is(&v.Attr) {
		return v
	}
	return nil
}

func (s *survey) gone(n *node) bool { return n.Remote != 0 && s.theirs(n) == nil }

func (s *survey) entries(d *node) map[string]ids.Inode {
	if s.theirs(d) == nil {
		return nil
	}
	return s.ask(query{kind: askEntries, ino: d.Remote}, nil).entries
}

// at returns the inode that a name leads to in the volume, or 0.
func (s *survey) at(l Link) ids.Inode { return s.entries(s.tree.node(l.Dir))[l.Name] }

// leadsTo reports whether a name leads to a node in the volume. A nil node stands for an absent name.
func (s *survey) leadsTo(l Link, n *node) bool {
	if n == nil {
		return s.at(l) == 0
	}
	return s.at(l) == n.Remote && s.theirs(n) != nil
}

// same reports whether an inode of the volume has the content of one of a node's versions.
func (s *survey) same(ino ids.Inode, n *node, kind queryKind) bool {
	theirs, mine := s.version(ino), &n.Cur
	if s.tree.seal(n); kind == askSameAsBase {
		mine = n.base()
	} else if kind == askSameAsUnstamped {
		mine = n.Unstamped
	}
	switch {
	case theirs == nil || theirs.kind() != mine.kind():
		return false
	case mine.kind() != syscall.S_IFREG:
		return theirs.Target == mine.Target
	case mine.Data == nil || mine.Data.Size != theirs.Attr.Size:
		return false
	}
	a := s.ask(query{kind, ino, n.ID}, mine.Data)
	return a.same && a.data == mine.Data
}

// edited reports whether another node may have changed a file's content since its base.
func (s *survey) edited(n *node) bool {
	if n == nil || !n.isFile() {
		return false
	}
	theirs := s.theirs(n)
	return theirs != nil && theirs.Attr.Ctime != n.base().Attr.Ctime && !s.same(n.Remote, n, askSameAsBase)
}

// fetch answers the open questions.
func (s *survey) fetch(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(queriesAtOnce)
	order := slices.SortedFunc(maps.Keys(s.wanted), func(a, b query) int { return cmp.Compare(a.ino, b.ino) })
	for _, q := range order {
		a := s.wanted[q]
		g.Go(func() error {
			defer s.chunks.release(a.data)
			err := s.answer(ctx, q, a)
			switch errs.ClassOf(err) {
			case errs.NotFound:
			case errs.Permission, errs.Unauthorized, errs.Corrupt:
				a.err = err
			default:
				return err
			}
			return nil
		})
	}
	err := g.Wait()
	for _, q := range order {
		s.answers[q], s.denied = s.wanted[q], cmp.Or(s.denied, s.wanted[q].err)
	}
	clear(s.wanted)
	return err
}

func (s *survey) answer(ctx context.Context, q query, a *answer) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	switch q.kind {
	case askVersion:
		v, err := s.fetcher.fetchVersion(ctx, q.ino)
		if err == nil {
			a.version = v
		}
		return err
	case askContent, askUnchanged:
		return s.reread(ctx, q, a)
	case askFill:
		if err := s.fetcher.Fill(ctx, q.id); !slices.Contains([]errs.Class{errs.Busy, errs.TooLarge, errs.NoSpace}, errs.ClassOf(err)) {
			return err
		}
		return nil
	case askEntries:
		list, err := s.remote.Entries(ctx, q.ino)
		a.entries = make(map[string]ids.Inode, len(list))
		for _, e := range list {
			a.entries[e.Name] = e.Ino
		}
		return err
	}
	mine, theirs := make([]byte, min(a.data.Size, ids.MaxBlock)), make([]byte, min(a.data.Size, ids.MaxBlock))
	for off := uint64(0); off < a.data.Size; off += ids.MaxBlock {
		n, err := s.chunks.read(a.data, nil, mine, off)
		if err != nil {
			return err
		}
		got, err := s.remote.ReadAt(ctx, q.ino, theirs, int64(off))
		if err != nil || !bytes.Equal(mine[:n], theirs[:got]) {
			return err
		}
	}
	a.same = true
	return nil
}

func (s *survey) reread(ctx context.Context, q query, a *answer) error {
	seen := s.answers[query{kind: askVersion, ino: q.ino}].version.Attr
	if q.kind == askContent {
		a.bytes = make([]byte, seen.Size)
	}
	for off := 0; off < len(a.bytes); off += ids.MaxBlock {
		if _, err := s.remote.ReadAt(ctx, q.ino, a.bytes[off:min(off+ids.MaxBlock, len(a.bytes))], int64(off)); err != nil {
			return err
		}
	}
	now, err := s.remote.Stat(ctx, q.ino)
	a.same = err == nil && now.Ctime == seen.Ctime
	return err
}

// each applies a rule to all items, and fetches what it needs. It leaves out an item that the volume refuses to show.
func each[T any](ctx context.Context, s *survey, list func() []T, rule func(T)) error {
	s.mu.Lock()
	for items := list(); ; s.mu.Lock() {
		items = slices.DeleteFunc(items, func(item T) bool {
			s.blind = false
			rule(item)
			return !s.blind
		})
		s.mu.Unlock()
		if len(s.wanted) == 0 {
			return nil
		}
		if err := s.fetch(ctx); err != nil {
			return err
		}
	}
}

// Current reports whether the volume has the content of a file that programs on this machine see.
func (f *Fetcher) Current(ctx context.Context, id ids.Inode) (current bool, err error) {
	s := f.newSurvey()
	err = each(ctx, s, func() []*node { return []*node{f.tree.node(id)} }, func(n *node) {
		current = n == nil || n.Remote == 0 || !s.edited(n) && !s.blind
	})
	return current && err == nil, err
}
