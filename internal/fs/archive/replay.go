package archive

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"sort"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Selection is a file or directory tree in a full backup and its increments.
type Selection struct {
	Chain []*Stored
	Path  string // in the last archive's snapshot
	At    string // its place within the result; "" for the first selection
}

// A Loss is something that damage keeps from being restored.
type Loss struct {
	Path  string // within the result
	What  string // if the path itself is restored: what it lacks
	Cause error
}

// replay goes through the entries of a chain that concern a selection, with the paths that their files have at the end.
//
// An archive with a gap needs care, because an entry that nobody can read may have replaced an earlier one. The replay
// ignores all archives before an increment with a gap. See also doubts.
type replay struct {
	Selection
	ctx   context.Context
	top   string // the final path of the selection
	first int    // the first archive that counts
	names history
	moves []int   // how many each archive has
	nodes []*node // the wanted ones, parents first
	found bool

	lost    map[string]error // files, by final path
	partial []Loss           // directories

	gap    *gap             // of the first archive
	inGap  bool             // the gap may have had entries of the selection
	known  map[string]bool  // with a gap: the final paths that have had a whole entry
	dirs   map[string]*File // with a gap: the latest entries of directories, in which a later archive may create a lost file
	doubts doubts
}

// consumer receives the entries of a replay.
type consumer interface {
	// begin is called before the first entry, and again if the replay starts over.
	begin() error
	// entry gets an entry of an archive of the chain. If it returns a Damage, the file is lost until its next whole entry.
	entry(archive int, r *indexRecord) error
	// endArchive follows the last entry of each archive.
	endArchive() error
}

// run passes the entries to c. With topOnly, it passes those of the selected path alone, and of nothing below it.
func (p *replay) run(c consumer, topOnly bool) error {
	for {
		*p = replay{Selection: p.Selection, ctx: p.ctx, top: p.top, lost: map[string]error{}}
		err := p.readMoves()
		if err == nil {
			err = c.begin()
		}
		for i := p.first; i < len(p.Chain) && err == nil; i++ {
			err = p.readEntries(i, c, topOnly)
		}
		if err == nil {
			return p.checkNames(c)
		} else if !errors.Is(err, errRebuilt) {
			return err
		}
	}
}

// readMoves records the history of names, and finds the wanted nodes.
func (p *replay) readMoves() (err error) {
	for p.first = len(p.Chain) - 1; ; p.first-- {
		a := p.Chain[p.first]
		if err := a.load(p.ctx); err != nil {
			return err
		}
		if p.gap = a.gap; p.gap != nil || p.first == 0 {
			break
		}
	}
	if p.gap != nil {
		p.known, p.dirs = map[string]bool{}, map[string]*File{}
	}
	p.moves = make([]int, len(p.Chain))
	for i := p.first; i < len(p.Chain); i++ {
		p.names.held, p.names.baseless = map[uint64]*node{}, i == p.first && p.gap != nil
		before := len(p.names.moves)
		if err := p.Chain[i].eachRecord(p.ctx, true, nil, func(r *indexRecord) error {
			if p.names.baseless && i > 0 && r.Link == "" && r.Step.Act != actPut { // its path is one of an unknown snapshot
				return nil
			}
			return p.names.record(r)
		}); err != nil {
			return err
		}
		if p.moves[i] = len(p.names.moves) - before; p.gap != nil && i > p.first {
			if err := p.findDoubts(i); err != nil {
				return err
			}
		}
	}
	p.nodes, err = p.names.at(p.Path).want(p.top, nil)
	p.names.rewind()
	return err
}

// readEntries passes on the wanted entries of an archive. Their paths are those after all its moves.
func (p *replay) readEntries(i int, c consumer, topOnly bool) error {
	p.names.advance(p.moves[i])
	trees := p.names.wantedTrees(topOnly, p.top)
	overlaps := func(first, last string) bool { // an empty last has no limit
		n := sort.Search(len(trees), func(n int) bool {
			return walkOrder(trees[n], first) >= 0 || !topOnly && contains(trees[n], first)
		})
		return n < len(trees) && (last == "" || walkOrder(trees[n], last) <= 0)
	}
	if p.gap != nil && i == p.first {
		p.inGap = i > 0 || overlaps(p.gap.after, p.gap.before)
	}
	current := "" // the final path of the file to which pieces belong; "": it is unwanted or lost
	err := p.Chain[i].eachRecord(p.ctx, false, func(page pageRef) bool { return overlaps(page.First, page.Last) }, func(r *indexRecord) (err error) {
		if !r.isPiece() {
			if current, err = p.redirect(i, r, c); topOnly && current != p.top {
				current = ""
			}
		}
		if current == "" || err != nil {
			return err
		}
		if err = c.entry(i, r); errors.As(err, new(*Damage)) {
			p.lost[current], current, err = err, "", nil
		}
		return err
	})
	if err != nil {
		return err
	}
	return c.endArchive()
}

// redirect gives an entry its final path and returns that, or "" if the entry is to be skipped.
func (p *replay) redirect(i int, r *indexRecord, c consumer) (string, error) {
	f := r.Step.File
	final, n := p.names.final(f.Path)
	if final == "" {
		return "", nil
	}
	p.found = true
	if p.gap != nil {
		if !r.isWhole() && !p.known[final] || f.kind() != unix.S_IFDIR && p.doubtful(i, f.Path) {
			p.lost[final] = p.gap.cause
			return "", nil
		}
		if err := p.supplyDirectory(i, path.Dir(final), c); err != nil {
			return "", err
		}
		if p.known[final] = true; f.IsDir() {
			p.dirs[final] = f
		}
	}
	if r.isWhole() {
		delete(p.lost, final)
	} else if p.lost[final] != nil {
		return "", nil
	}
	if f.Path = final; n != nil && f.kind() == unix.S_IFDIR {
		n.attrs = f
	}
	return final, nil
}

// supplyDirectory passes on a private directory in place of one whose entry has not come, and may have been in the gap.
func (p *replay) supplyDirectory(i int, dir string, c consumer) error {
	if _, supplied := p.known[dir]; supplied || !contains(p.top, dir) {
		return nil
	}
	if err := p.supplyDirectory(i, path.Dir(dir), c); err != nil {
		return err
	}
	p.known[dir] = false
	return c.entry(i, &indexRecord{Step: step{File: &File{Path: dir, Mode: unix.S_IFDIR | 0o700}}})
}

// checkNames finds what a gap has cost of the files whose names are known. Class NotFound: the selection does not exist.
func (p *replay) checkNames(c consumer) error {
	if !p.found && !p.inGap {
		return errs.E(errs.NotFound, "", "", "the backup has no such file")
	} else if p.gap == nil {
		return nil
	}
	for _, n := range p.nodes {
		for _, name := range n.paths {
			if err := p.supplyDirectory(len(p.Chain)-1, path.Dir(name), c); err != nil {
				return err
			}
		}
	}
	for _, n := range p.nodes {
		if _, exists := p.known[n.paths[0]]; !exists {
			p.lost[n.paths[0]] = p.gap.cause
		}
	}
	for dir, described := range p.known {
		if !described {
			p.partial = append(p.partial, Loss{dir, "its owner, mode and times", p.gap.cause})
		}
	}
	if described, exists := p.known[p.top]; p.inGap && exists && (!described || p.nodes[0].attrs != nil) {
		p.partial = append(p.partial, Loss{p.top, p.describeGap(), p.gap.cause})
	}
	return nil
}

func (p *replay) describeGap() string {
	switch g := p.gap; {
	case p.first > 0:
		return "all files from before a damaged increment, which may have changed them"
	case g.before == "":
		return fmt.Sprintf("any files that followed %q in the volume's last full backup", g.after)
	default:
		return fmt.Sprintf("any files between %q and %q in the volume's last full backup", g.after, g.before)
	}
}

// losses returns all that is lost, in walk order and relative to base, the final path of the result.
func (p *replay) losses(base string) []Loss {
	all := slices.Clone(p.partial)
	for name, cause := range p.lost {
		all = append(all, Loss{Path: name, Cause: cause})
	}
	for _, n := range p.nodes {
		if cause := p.lost[n.paths[0]]; cause != nil {
			for _, name := range n.paths[1:] {
				all = append(all, Loss{Path: name, Cause: cause})
			}
		}
	}
	for i := range all {
		all[i].Path = all[i].Path[min(len(base)+1, len(all[i].Path)):]
	}
	slices.SortStableFunc(all, func(a, b Loss) int { return walkOrder(a.Path, b.Path) })
	return all
}

// doubts concern the hard links that a gap hides. An increment describes a changed file only under its first name in
// walk order. If that is a hidden name, the file's known name would keep an outdated content. A hidden name can come
// first only after a move: either the known name was moved or has lost a sibling, or the hidden name was moved ahead.
type doubts struct {
	changed int            // the last archive with an entry that may belong to a hidden name
	moved   map[int]string // by archive: the lowest path of such an entry that was moved
}

// findDoubts looks for entries of hidden names in an archive whose moves have just been recorded.
func (p *replay) findDoubts(i int) error {
	return p.Chain[i].eachRecord(p.ctx, false, func(pageRef) bool { return true }, func(r *indexRecord) error {
		if r.isPiece() || r.Step.File.kind() == unix.S_IFDIR {
			return nil
		}
		origin, moved := p.names.origin(r.Step.File.Path)
		if p.first == 0 && !p.gap.covers(origin) {
			return nil
		}
		if p.doubts.changed = i; moved && p.doubts.moved[i] == "" {
			if p.doubts.moved == nil {
				p.doubts.moved = map[int]string{}
			}
			p.doubts.moved[i] = r.Step.File.Path
		}
		return nil
	})
}

// doubtful reports whether a later archive than the i-th may have changed a file under a hidden name.
func (p *replay) doubtful(i int, name string) bool {
	origin, moved := p.names.origin(name)
	if p.doubts.changed <= i || p.first == 0 && !p.gap.endsAfter(origin) { // a link follows its file's first name
		return false
	}
	for later, lowest := range p.doubts.moved {
		moved = moved || later > i && walkOrder(lowest, name) < 0
	}
	return moved
}
