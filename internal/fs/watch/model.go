package watch

import (
	"cmp"
	"maps"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/server"
)

// maxNames bounds the entries of a model. Directories beyond it become partial.
const maxNames = 1 << 18

// item is a watched inode.
type item struct {
	self    server.FileState // Ino is 0 if it is gone
	names   map[string]server.FileState
	partial bool // its names are unknown
}

// place is a name of an inode.
type place struct {
	dir   ids.Inode
	name  string
	moved bool // a Move or a Link has given it
}

// model is the state of the watched inodes of one volume.
type model struct {
	items map[ids.Inode]*item
	where map[ids.Inode]place
	names int
	// unclosed has the files whose watchers are waiting for a Close.
	unclosed map[ids.Inode]bool
}

func newModel() *model {
	return &model{items: map[ids.Inode]*item{}, where: map[ids.Inode]place{}, unclosed: map[ids.Inode]bool{}}
}

// add adds an inode, or further entries of it.
func (m *model) add(ino ids.Inode, s server.Surveyed) {
	if m.items[ino] == nil {
		m.items[ino] = &item{self: s.Self, partial: s.Denied}
	}
	for _, f := range s.Entries {
		m.link(ino, f, false)
	}
}

// adopt adds the inodes that only another model has.
func (m *model) adopt(other *model) {
	maps.Copy(m.unclosed, other.unclosed)
	for ino, s := range other.export() {
		if m.items[ino] == nil {
			m.add(ino, s)
		}
	}
}

func (m *model) export() map[ids.Inode]server.Surveyed {
	all := make(map[ids.Inode]server.Surveyed, len(m.items))
	for ino, it := range m.items {
		all[ino] = server.Surveyed{Self: it.self, Entries: slices.Collect(maps.Values(it.names)), Denied: it.partial}
	}
	return all
}

func (m *model) remove(ino ids.Inode) {
	if it := m.items[ino]; it != nil {
		for name, f := range it.names {
			m.unlink(ino, name, f.Ino)
		}
		delete(m.items, ino)
	}
}

func (m *model) link(dir ids.Inode, f server.FileState, moved bool) {
	it := m.items[dir]
	if it == nil || it.partial {
		return
	}
	if m.unlink(dir, f.Name, it.names[f.Name].Ino); m.names >= maxNames {
		m.remove(dir)
		m.items[dir] = &item{self: it.self, partial: true}
		return
	}
	if it.names == nil {
		it.names = map[string]server.FileState{}
	}
	it.names[f.Name], m.where[f.Ino] = f, place{dir, f.Name, moved}
	m.names++
}

// unlink removes a name if it leads to ino.
func (m *model) unlink(dir ids.Inode, name string, ino ids.Inode) {
	if _, ok := m.entry(dir, name, ino); !ok {
		return
	}
	delete(m.items[dir].names, name)
	if p := m.where[ino]; p.dir == dir && p.name == name {
		delete(m.where, ino)
	}
	m.names--
}

func (m *model) entry(dir ids.Inode, name string, ino ids.Inode) (f server.FileState, ok bool) {
	if it := m.items[dir]; it != nil {
		f, ok = it.names[name]
	}
	return f, ok && f.Ino == ino
}

// locate gives an event the name of its file, if the writer did not know it, or has missed a rename on another node.
func (m *model) locate(e *change.Event) {
	if _, right := m.entry(e.Dir, e.Name, e.Ino); right || e.Kind.ChangesNames() {
		return
	}
	if p, ok := m.where[e.Ino]; ok && (e.Dir == 0 || p.moved) {
		e.Dir, e.Name, e.IsDir = p.dir, p.name, m.items[p.dir].names[p.name].Type == syscall.S_IFDIR
	}
}

// apply records an event that the watchers have got.
func (m *model) apply(e *change.Event) {
	f := server.FileState{Name: e.Name, Ino: e.Ino, Type: syscall.S_IFREG, Mtime: e.Mtime, Ctime: e.Ctime}
	if e.IsDir {
		f.Type = syscall.S_IFDIR
	}
	if it := m.items[e.Ino]; it != nil && e.Ctime != 0 {
		it.self.Mtime, it.self.Ctime = e.Mtime, e.Ctime
	}
	switch delete(m.unclosed, e.Replaced); {
	case e.Kind == change.Close || e.Kind == change.Remove:
		delete(m.unclosed, e.Ino)
	case (e.Kind == change.Modify || e.Kind == change.Create) && !e.IsDir && len(m.unclosed) < maxNames:
		m.unclosed[e.Ino] = true
	}
	switch e.Kind {
	case change.Create, change.Link:
		if e.IsDir && m.items[e.Dir] != nil {
			m.add(e.Ino, server.Surveyed{Self: f})
		}
		m.link(e.Dir, f, e.Kind == change.Link)
	case change.Remove:
		m.unlink(e.Dir, e.Name, e.Ino)
	case change.Move:
		m.unlink(e.Dir, e.Name, e.Ino)
		f.Name = e.ToName
		m.link(e.ToDir, f, true)
	default:
		if _, ok := m.entry(e.Dir, e.Name, e.Ino); ok {
			m.items[e.Dir].names[e.Name] = f
		}
	}
}

// without returns the model as it would be without the changes whose ctime is within [from(inode), to). Removals
// leave no trace, so their directory only looks changed.
func (m *model) without(from func(ids.Inode) int64, to int64) *model {
	old := newModel()
	for ino, s := range m.export() {
		since := from(ino)
		undo := func(f *server.FileState) {
			if since <= f.Ctime && f.Ctime < to {
				f.Mtime, f.Ctime = 0, 0
			}
		}
		s.Entries = slices.DeleteFunc(s.Entries, func(f server.FileState) bool { return since <= f.Btime && f.Btime < to })
		for i := range s.Entries {
			undo(&s.Entries[i])
		}
		undo(&s.Self)
		old.add(ino, s)
	}
	return old
}

// difference is the events that lead from one model to another.
type difference struct {
	moves, removals, rest []change.Event
	open                  []ids.Inode // changed files that get no Close, because they may be incomplete
	told, unclosed        map[ids.Inode]bool
}

func (d *difference) events() []change.Event { return slices.Concat(d.moves, d.removals, d.rest) }

func eventOf(kind change.Kind, dir ids.Inode, f server.FileState) change.Event {
	return change.Event{Kind: kind, Ino: f.Ino, Dir: dir, Name: f.Name, IsDir: f.Type == syscall.S_IFDIR}
}

// compare returns the difference in the inodes that both models have.
func compare(old, now *model) *difference {
	d := &difference{told: map[ids.Inode]bool{}, unclosed: old.unclosed}
	both := func(dir ids.Inode) bool {
		return old.items[dir] != nil && now.items[dir] != nil && !old.items[dir].partial && !now.items[dir].partial
	}
	inos := slices.Sorted(maps.Keys(now.items))
	dirs, moved := slices.DeleteFunc(slices.Clone(inos), func(dir ids.Inode) bool { return !both(dir) }), map[place]bool{}
	for _, dir := range dirs {
		for _, name := range slices.Sorted(maps.Keys(now.items[dir].names)) {
			f := now.items[dir].names[name]
			was, taken := old.items[dir].names[name]
			from := old.where[f.Ino]
			_, stays := now.entry(from.dir, from.name, f.Ino)
			switch source := (place{dir: from.dir, name: from.name}); {
			case was.Ino == f.Ino:
			case !taken && both(from.dir) && !stays && !moved[source]:
				was, moved[source] = old.items[from.dir].names[from.name], true
				e := eventOf(change.Move, from.dir, was)
				e.ToDir, e.ToName, was.Ctime = dir, name, f.Ctime
				d.moves = append(d.moves, e)
			default:
				d.rest, was = append(d.rest, eventOf(change.Create, dir, f)), server.FileState{}
			}
			d.content(dir, was, f, false)
		}
	}
	for _, dir := range dirs {
		for _, name := range slices.Sorted(maps.Keys(old.items[dir].names)) {
			f := old.items[dir].names[name]
			if _, stays := now.entry(dir, name, f.Ino); !stays && !moved[place{dir: dir, name: name}] {
				d.removals, d.told[f.Ino] = append(d.removals, eventOf(change.Remove, dir, f)), true
			}
		}
	}
	for _, ino := range inos {
		switch was, it := old.items[ino], now.items[ino]; {
		case was == nil || was.self.Ino == 0 || d.told[ino] || it.self.Ino == 0 && it.partial:
		case it.self.Ino == 0:
			was := was.self
			was.Name = ""
			d.removals = append(d.removals, eventOf(change.Remove, 0, was))
		default:
			d.content(0, was.self, it.self, !both(ino))
		}
	}
	depths := map[ids.Inode]int{}
	slices.SortStableFunc(d.removals, func(a, b change.Event) int { return cmp.Compare(old.depth(b.Dir, depths), old.depth(a.Dir, depths)) })
	return d
}

// depth returns the number of watched directories on the way to a directory's entries.
func (m *model) depth(dir ids.Inode, known map[ids.Inode]int) int {
	if _, ok := known[dir]; !ok && dir != 0 {
		known[dir] = 0 // events out of order may have made a cycle
		known[dir] = 1 + m.depth(m.where[dir].dir, known)
	}
	return known[dir]
}

// content adds the events for a file's content and attributes. was is zero for a new one.
func (d *difference) content(dir ids.Inode, was, f server.FileState, namesUnknown bool) {
	add := func(kind change.Kind) { d.rest, d.told[f.Ino] = append(d.rest, eventOf(kind, dir, f)), true }
	written := f.Type == syscall.S_IFREG && was.Mtime != f.Mtime
	switch {
	case written:
		add(change.Modify)
	case was.Ino == 0 || was.Ctime == f.Ctime:
	case f.Type != syscall.S_IFDIR || f.Ctime != f.Mtime || was.Ctime == 0 || namesUnknown: // a change of entries sets both times
		add(change.Attrib)
	}
	switch {
	case !written && (f.Type != syscall.S_IFREG || !d.unclosed[f.Ino]):
	case f.Open:
		d.open = append(d.open, f.Ino)
	default:
		add(change.Close)
	}
}
