package localcopy

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/gitmerge"
	"github.com/unum-os/unum/internal/fs/offline/repo"
)

const (
	// maxGitState is how many bytes of refs, logs and indexes are merged. They are held in memory.
	maxGitState = 256 << 20
	// maxGitFetch is how many bytes of the volume's new objects the merge of a kept repository fetches, so that the
	// result is usable at once. The next refresh fetches the rest.
	maxGitFetch = 64 << 20
	// maxDetails is how many diverged refs the description of a conflict names.
	maxDetails = 10
)

// gitRebase resets a Git repository to the volume's state, and then repeats what the merge keeps of this machine's.
type gitRebase struct {
	*comparison
	base, mine, cluster gitmerge.Files
	fetched             map[*member][]byte
	model               version // of HEAD, whose permissions new files get
}

// mergeGit returns false if the repository is too unusual to be merged.
func (c *comparison) mergeGit() bool {
	c.members = slices.DeleteFunc(c.members, func(e *member) bool { return e.role == repo.Lock })
	g := &gitRebase{comparison: c, base: gitmerge.Files{}, mine: gitmerge.Files{}, cluster: gitmerge.Files{}, fetched: map[*member][]byte{}}
	if !g.regular() {
		return c.blind
	}
	if g.fetch(); c.blind {
		return true
	}
	if err := g.load(); err != nil {
		c.postpone(err)
		return true
	}
	mark := g.freeMark()
	merged := gitmerge.Merge(g.base, g.mine, g.cluster, mark, g.history().Descends)
	c.members = slices.DeleteFunc(c.members, func(e *member) bool { return slices.Contains(merged.Unmerged, e.path) })
	if list := merged.Conflicts; len(list) > 0 {
		if len(list) > maxDetails {
			list = append(list[:maxDetails], fmt.Sprintf("%d more", len(list)-maxDetails))
		}
		c.conflicts.report(Link{c.top.ID, "."}, GitDiverged, mark, nil).Detail = strings.Join(list, "; ")
		merged.Files[mark] = merged.Record
	}
	objects := g.ownObjects(merged.Contributed)
	g.reset()
	g.repeat(objects, merged.Files)
	if c.top.Kept && whollyCached(c.top) { // the fetch was of one instant, and a rollback would hide this machine's commits
		c.undo.acceptVerified(c.top)
	}
	c.rewrote = true
	return true
}

// regular reports whether both sides are still repositories of plain files, with no directory moved.
func (g *gitRebase) regular() bool {
	ok, size := true, uint64(0)
	for _, e := range g.members {
		versions := []*version{g.version(e.ino)}
		for _, n := range []*node{e.base, e.mine} {
			if n != nil {
				versions = append(versions, &n.Cur)
				ok = ok && !(n.isDir() && n.Remote != 0 && (len(g.pending.additions(n)) > 0 || n.Remote != e.ino && !g.gone(n)))
			}
		}
		if n := g.tree.remoteNode(e.ino); n != nil && n.isDir() && n != e.base && len(n.names)+len(n.former) > 0 {
			ok = false
		}
		for _, v := range versions {
			if ok = ok && (v == nil || v.kind() == syscall.S_IFREG || v.kind() == syscall.S_IFDIR && v.Attr.Volume == 0); v != nil && e.role == repo.State {
				size += v.Attr.Size
			}
		}
		if e.path == "HEAD" && e.mine != nil && versions[0] != nil {
			g.model = *versions[0]
		}
	}
	return ok && size <= maxGitState && g.model.kind() == syscall.S_IFREG
}

func (g *gitRebase) isFile(e *member) bool {
	v := g.version(e.ino)
	return v != nil && v.kind() == syscall.S_IFREG
}

// fetch reads the volume's side, and makes sure that it is of one instant.
func (g *gitRebase) fetch() {
	budget, steady := uint64(min(maxGitFetch, g.limit())), true
	for _, e := range g.members {
		if n := e.mine; n != nil && n.isFile() && !n.cached() && e.here() && e.role == repo.State { // it was renamed
			g.ask(query{kind: askFill, id: n.ID}, nil)
		}
		v := g.version(e.ino)
		if steady = steady && (e.ino == 0 || v != nil); !g.isFile(e) || !e.there && e.base != nil && e.base.base().Data != nil {
			continue
		}
		if e.role != repo.State {
			if !g.top.Kept || v.Attr.Size > budget {
				continue
			}
			budget -= v.Attr.Size
		}
		a := g.ask(query{kind: askContent, ino: e.ino}, nil)
		g.fetched[e], steady = a.bytes, steady && a.same
	}
	if g.blind {
		return
	}
	for _, guard := range g.guards {
		steady = g.ask(query{kind: askUnchanged, ino: guard.Ino}, nil).same && steady
	}
	if !g.blind && !steady {
		g.postpone(errs.E(errs.NameTooOld, "", "", "another node is changing the repository"))
	}
}

// load collects the three states. A file that this machine has not read is presumed to be as the volume has it.
func (g *gitRebase) load() (err error) {
	read := func(into gitmerge.Files, p string, data *content) {
		var text strings.Builder
		if data != nil && err == nil {
			err = g.chunks.writeTo(&text, data)
			into[p] = text.String()
		}
	}
	g.tree.sealAll()
	for _, e := range g.members {
		if e.role != repo.State {
			continue
		}
		if e.base != nil {
			read(g.base, e.path, e.base.base().Data)
		}
		_, known := g.base[e.path]
		if data, ok := g.fetched[e]; ok {
			if g.cluster[e.path] = string(data); !known && (!e.there || e.base != nil && !e.here()) {
				g.base[e.path], known = g.cluster[e.path], true
			}
		} else if g.isFile(e) {
			g.cluster[e.path] = g.base[e.path]
		}
		if e.mine != nil && e.mine.cached() {
			read(g.mine, e.path, e.mine.Cur.Data)
		} else if known && !e.here() {
			g.mine[e.path] = g.base[e.path]
		}
	}
	return err
}

func (g *gitRebase) freeMark() string {
	for i := 1; ; i++ {
		mark := g.conflicts.nameFor("", i)[1:]
		if l := (Link{g.top.ID, mark}); g.tree.at(l) == nil && g.pending.was(l) == nil && g.at(l) == 0 && !g.mine.Uses(mark) && !g.cluster.Uses(mark) {
			return mark
		}
	}
}

// ownObjects returns the objects that the volume lacks. If this machine has done any work, they include those that
// "git gc" has removed there, because it may have pruned the parents of this machine's commits.
func (g *gitRebase) ownObjects(worked bool) (objects []*member) {
	stem := func(e *member) string { return strings.TrimSuffix(e.path, path.Ext(e.path)) }
	partial := map[string]bool{}
	for _, e := range g.members {
		if e.role == repo.Object && e.mine != nil && e.mine.isFile() && e.ino == 0 {
			objects, worked = append(objects, e), worked || e.here()
			partial[stem(e)] = partial[stem(e)] || !e.mine.cached() && g.gone(e.mine)
		}
	}
	return slices.DeleteFunc(objects, func(e *member) bool { return !worked || partial[stem(e)] })
}

// link returns the present name of a path. Dir is 0 if its directory is missing, unless create is set.
func (g *gitRebase) link(p string, create bool) Link {
	dir, name := path.Split(p)
	if dir == "" {
		return Link{g.top.ID, name}
	}
	l := g.link(path.Clean(dir), create)
	if d := g.tree.at(l); d != nil && d.isDir() {
		return Link{d.ID, name}
	} else if !create {
		return Link{}
	}
	return Link{g.create(l, g.tree.node(l.Dir).Cur, nil).ID, name}
}

// create makes a file or directory with the permissions of a model.
func (g *gitRebase) create(l Link, model version, data *content) *node {
	now := g.now().UnixNano()
	a := meta.Attr{Mode: model.Attr.Mode, Uid: g.rights().UID, Gid: model.Attr.Gid, Atime: now, Mtime: now, Ctime: now}
	n := g.tree.add(0, version{Attr: a, Data: data})
	if n.Complete, n.Kept = n.isDir(), g.top.Kept; data != nil {
		n.resize(data.Size)
	} else {
		n.Cur.Attr.Nlink = 2
	}
	g.impose(l, n)
	return n
}

// reset drops this machine's changes, and caches the volume's files. Its own directories stay.
func (g *gitRebase) reset() {
	differing := slices.DeleteFunc(slices.Clone(g.members), func(e *member) bool {
		_, fetched := g.fetched[e]
		return !e.here() && !e.there && !e.unseen && !fetched && e.from == e.at
	})
	for _, e := range differing {
		if e.mine != nil && e.mine.isFile() {
			g.withdraw(e.at)
		}
		if g.pending.changeAt(e.from) != nil {
			g.pending.setBase(e.from, nil, nil)
		}
	}
	for _, e := range differing {
		l, theirs := g.link(e.path, false), g.version(e.ino)
		switch {
		case e.mine != nil && e.mine.isDir() && (l.Dir == 0 || g.isFile(e)):
			g.cache.forgetEntry(e.at)
		case e.mine != nil && e.mine.isDir():
			g.adoptDir(l, e.mine, theirs)
			continue
		}
		if l.Dir != 0 && theirs != nil {
			g.yield(l, "")
			g.cacheMember(e, g.tree.at(l), theirs)
		}
	}
}

// adoptDir lets a directory of this machine stand for the volume's, which is another inode or missing.
func (g *gitRebase) adoptDir(l Link, d *node, theirs *version) {
	if g.tree.setEntry(l, d); d.Remote != 0 {
		g.split(d)
	}
	if g.pending.setBase(l, nil, nil); theirs != nil {
		g.unite(l, theirs)
	}
}

// cacheMember gives n the content that the merge has read of the volume's version.
func (g *gitRebase) cacheMember(e *member, n *node, theirs *version) {
	n.Kept = n.Kept || g.top.Kept
	n.Complete = n.Complete || n.isDir() && e.role != repo.Scratch && !e.unseen && n != e.base
	data, ok := g.fetched[e]
	if text, known := g.cluster[e.path]; known {
		data, ok = []byte(text), true
	}
	if ok && !n.cached() && n.base().Attr.Ctime == theirs.Attr.Ctime {
		g.tree.setData(n, g.chunks.putContent(data))
		n.base().Data = n.Cur.Data
	}
}

// repeat makes the changes that lead from the volume's state to the merged one.
func (g *gitRebase) repeat(objects []*member, files gitmerge.Files) {
	for _, e := range objects {
		g.impose(g.link(e.path, true), e.mine)
	}
	for _, e := range g.members {
		_, wanted := files[e.path]
		worktree, _ := repo.Worktree(e.path)
		if g.isFile(e) && (e.role == repo.State && !wanted || e.role == repo.Scratch && files[worktree+"HEAD"] == "") {
			g.impose(g.link(e.path, false), nil)
		}
	}
	for _, p := range slices.Sorted(maps.Keys(files)) {
		if old, ok := g.cluster[p]; !ok || old != files[p] {
			l := g.link(p, true)
			g.clear(g.tree.at(l))
			n := g.create(l, g.model, g.chunks.putContent([]byte(files[p])))
			if path.Base(p) == "index" {
				n.Cur.Attr.Mtime = gitmerge.IndexTime
			}
		}
	}
	for _, e := range slices.Backward(g.members) { // Git takes even an empty rebase-merge for a rebase
		l := g.link(e.path, false)
		if d := g.tree.at(l); d != nil && d.isDir() && len(d.entries) == 0 && e.role == repo.State && (e.ino == 0 || e.base != nil && e.mine == nil) {
			g.impose(l, nil)
		}
	}
}

// clear removes the empty directories that deleted refs have left in the place of a new one.
func (g *gitRebase) clear(d *node) {
	if d == nil {
		return
	}
	for name, child := range d.entries {
		g.clear(child)
		g.impose(Link{d.ID, name}, nil)
	}
}
