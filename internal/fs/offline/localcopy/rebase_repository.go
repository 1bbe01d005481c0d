package localcopy

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/repo"
)

// lockFileAge is the age at which a repository's lock file counts as left behind, and no longer delays a merge.
const lockFileAge = time.Minute

// verdicts has the repositories whose changes may be sent, by their tops. The guards have the volume's inode numbers, and
// require the state that the rebase has seen.
type verdicts map[*node][]meta.Guard

func (v verdicts) allow(r repository) bool {
	_, judged := v[r.top]
	return r.top == nil || r.top.Remote == 0 || judged
}

// waits reports whether a name is in a repository or a group that has yet to be judged as a whole.
func (r *rebase) waits(l Link) bool {
	in, _ := r.repos.locate(l)
	return !r.judged.allow(in) || r.undecided[stemOf(l)]
}

// member is a path of a repository in the base, on this machine and in the volume.
type member struct {
	path       string
	role       repo.Role
	base, mine *node
	ino        ids.Inode
	from, at   Link // in the base and on this machine; Dir is 0 if the directory is missing there
	unseen     bool // this machine has never listed it
	there      bool // the volume has changed it
}

func (e *member) here() bool { return e.mine != e.base || e.mine != nil && e.mine.edited() }

// comparison is the rebase of one repository.
type comparison struct {
	*rebase
	repository
	members []*member // parents first
	guards  []meta.Guard
}

// repository makes sure that the rules for single files do not mix the two sides of a repository.
func (r *rebase) repository(in repository) {
	if r.judged.allow(in) {
		return
	}
	c := &comparison{rebase: r, repository: in}
	theirs := r.theirs(in.top)
	if theirs != nil {
		c.guards = []meta.Guard{{Ino: in.top.Remote, Ctime: theirs.Attr.Ctime}}
		c.walk(&member{base: in.top, mine: in.top, ino: in.top.Remote})
	}
	clash := theirs == nil || c.clashes()
	if r.blind || c.locked(clash) {
		return
	}
	switch {
	case !clash:
		c.dropScratch()
	case !in.top.alive():
		r.dropRemovals(in.top)
		c.guards = nil
	case theirs != nil && in.layout == repo.Git && c.mergeGit():
	default:
		c.fork()
	}
	if !r.blind {
		r.judged[in.top] = c.guards
	}
}

// walk compares the entries of a directory, as far as they matter.
func (c *comparison) walk(dir *member) {
	var theirs map[string]ids.Inode
	if v := c.version(dir.ino); v != nil && v.kind() == syscall.S_IFDIR {
		theirs = c.ask(query{kind: askEntries, ino: dir.ino}, nil).entries
	}
	names := slices.Collect(maps.Keys(theirs))
	for _, d := range []*node{dir.base, dir.mine} {
		if d != nil {
			names = slices.AppendSeq(names, maps.Keys(d.entries))
			for _, l := range d.changedEntries() {
				names = append(names, l.Name)
			}
		}
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		e := &member{path: path.Join(dir.path, name), ino: theirs[name], from: Link{idOf(dir.base), name}, at: Link{idOf(dir.mine), name}}
		e.role, e.base, e.mine = c.layout.Role(e.path), c.pending.was(e.from), c.tree.at(e.at)
		e.unseen = e.base == nil && e.mine == nil && (dir.unseen || dir.base != nil && dir.base.isDir() && !dir.base.Complete)
		if c.matters(e) {
			c.compare(e)
		}
	}
}

func (c *comparison) matters(e *member) bool {
	switch {
	case e.role == repo.State || e.role == repo.Lock:
		return true
	case c.layout != repo.Git:
		return e.here() || e.mine != nil && e.mine.hasChanges()
	case e.role == repo.Object: // most are as they were, and need no question
		return !e.unseen && (e.here() || e.base == nil || e.base.isDir() || e.base.Remote != e.ino)
	}
	return e.role == repo.Scratch
}

// hasChanges reports whether anything below a directory has changed.
func (n *node) hasChanges() bool {
	found := n.changing > 0
	n.descend(func(n *node) bool {
		found = found || n.changing > 0 || n.edited()
		return !found
	})
	return found
}

func (c *comparison) compare(e *member) {
	theirs := c.version(e.ino)
	if e.mine != nil {
		c.theirs(e.mine) // for withdraw
	}
	if e.base == nil {
		e.there = e.ino != 0 && !e.unseen
	} else {
		e.there = e.base.Remote != e.ino || c.lacking(e.base) || e.role != repo.Object && c.edited(e.base)
	}
	// Git replaces its files, so their directories show every change.
	if theirs != nil && e.role == repo.State && (c.layout != repo.Git || theirs.kind() == syscall.S_IFDIR) {
		c.guards = append(c.guards, meta.Guard{Ino: e.ino, Ctime: theirs.Attr.Ctime, Unlocked: theirs.kind() == syscall.S_IFREG})
	}
	c.members = append(c.members, e)
	c.walk(e)
}

// clashes reports whether both sides have changed the repository.
func (c *comparison) clashes() bool {
	var here, there bool
	for _, e := range c.members {
		switch {
		case e.role == repo.Lock:
		case c.layout == repo.Git:
			here, there = true, there || e.there
		case e.role != repo.Scratch && !c.agree(e):
			here, there = here || e.here(), there || e.there
		}
	}
	return here && there
}

func (c *comparison) agree(e *member) bool {
	return e.here() && e.there && (e.mine == nil && e.ino == 0 || e.mine != nil && c.same(e.ino, e.mine, askSameAsCur))
}

// locked postpones the repository if a program is changing the volume's side, or this machine's before a merge.
func (c *comparison) locked(merging bool) bool {
	recent := func(v *version) bool {
		return v != nil && c.now().Sub(time.Unix(0, v.Attr.Mtime)).Abs() < lockFileAge
	}
	for _, e := range c.members {
		if e.role == repo.Lock && ((e.there || !e.here() && merging) && recent(c.version(e.ino)) || merging && e.here() && e.mine != nil && recent(&e.mine.Cur)) {
			c.postpone(errs.E(errs.LockHeld, "", "", "a program is changing the repository, and holds %s", e.path))
			return true
		}
	}
	return false
}

func (c *comparison) postpone(why error) {
	c.denied, c.blind = cmp.Or[error](c.denied, &RefusedError{c.tree.path(c.top.name()), why}), true
}

// dropScratch drops this machine's changes to caches if the volume has changed anything.
func (c *comparison) dropScratch() {
	if !slices.ContainsFunc(c.members, func(e *member) bool { return e.there && e.role != repo.Lock }) {
		return
	}
	for _, e := range c.members {
		if e.role == repo.Scratch && e.here() && e.at.Dir != 0 && !c.pending.concernsDir(e.at) && (e.mine == nil || e.mine.opens == 0) {
			c.withdraw(e.at)
			c.yield(e.at, "")
		}
	}
}

// fork makes this machine's side a new directory, and leaves the volume's alone. The rules for names do the rest.
func (c *comparison) fork() {
	top := c.top
	if top.ID == c.tree.root() {
		c.postpone(errs.E(errs.NotSupported, "", "", "both sides have changed the %s, and a volume's top directory cannot have a conflict copy", c.layout.Name).
			WithRemedy("copy the directory elsewhere, then run unum offline discard"))
		return
	}
	var asOf int64 // a file that has changed after this machine's state belongs to the volume's side
	for _, e := range c.members {
		if e.role == repo.State && e.base != nil && e.base.base().Data != nil {
			asOf = max(asOf, e.base.base().Attr.Ctime)
		}
	}
	complete := func(n *node) bool {
		if n.cached() {
			return true
		}
		if v := c.theirs(n); v != nil && (n.isDir() || n.Base != nil || v.Attr.Ctime <= asOf) {
			c.ask(query{kind: askFill, id: n.ID}, nil)
		}
		return true
	}
	complete(top)
	top.descend(complete)
	kind, free := RenamedThere, c.tree.node(top.name().Dir) == nil || c.at(top.name()) == 0
	if c.gone(top) {
		kind = RemovedThere
	}
	if c.blind {
		return
	}
	missing := c.detach(top)
	remote := top.Remote
	missing += c.recreate(top, func(*node) bool { return true })
	if old := c.tree.remoteNode(remote); old != nil {
		for _, l := range old.former {
			c.pending.setBase(l, nil, nil)
			c.tree.node(l.Dir).Filled = 0
		}
	}
	if c.omitted[top], c.guards = missing, nil; free {
		c.conflicts.report(top.name(), kind, "", nil).Detail = "this machine's " + c.layout.Name + " was created again" + omission(missing)
	}
}

// detach drops the removals below a directory, and the names of files that are not cached, which it counts.
func (c *comparison) detach(d *node) (missing int) {
	for _, l := range d.changedEntries() {
		if was := c.pending.was(l); was != nil && was != c.tree.at(l) {
			c.pending.setBase(l, nil, nil)
			c.dropRemovals(was)
		}
	}
	for name, n := range d.entries {
		if n.isDir() {
			missing += c.detach(n)
		} else if !n.cached() {
			c.cache.forgetEntry(Link{d.ID, name})
			for _, l := range n.former { // it was moved here, and must not be removed instead
				c.pending.setBase(l, nil, nil)
				c.tree.node(l.Dir).Filled = 0
			}
			missing++
		}
	}
	return missing
}
