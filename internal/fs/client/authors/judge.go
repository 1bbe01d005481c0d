package authors

import (
	"errors"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Facts describe a session that returns after being away.
type Facts struct {
	Uses    []Use
	Dirty   map[ids.Inode]bool // inodes that may have uncommitted changes
	Losses  map[ids.Inode]meta.Loss
	Fences  meta.Fences
	Running []*Author
	// Reserved says that the session's reservation has lasted, so that only successors have used its files.
	Reserved bool

	LocksElsewhere bool             // see Registry.LockedBesides
	Connected      map[*Author]bool // jobs with sockets, among the users of inodes that were seen
}

// Verdict says what must be refused so that the session can resume.
type Verdict struct {
	Authors map[*Author]string // jobs to kill, with the reason
	Harmed  map[*Author]string // programs that continue, and get errors instead
	Inodes  map[ids.Inode]bool // their uncommitted changes and their locks
	Late    []ids.Inode        // other nodes have read them without changes that are kept
	Closed  []ids.Inode        // those of Late that the reader may have taken for complete
}

// HarmsPrograms reports whether the verdict harms an author besides Orderer.
func (v Verdict) HarmsPrograms() bool {
	return len(v.Harmed) > 1 || len(v.Harmed) == 1 && v.Harmed[Orderer] == ""
}

// Replaced is the reason for refusing a fenced job.
const Replaced = "the job was replaced while its node was unresponsive"

const taken = "another node took a file that it was using while its node was unresponsive"

// authors returns all that are running or have a use, some of them repeatedly.
func (f *Facts) authors() []*Author {
	all := slices.Clone(f.Running)
	for _, u := range f.Uses {
		all = append(all, u.Author)
	}
	return all
}

// Fenced returns the authors whose jobs are fenced.
func (f *Facts) Fenced() map[*Author]string {
	fenced := map[*Author]string{}
	for _, a := range f.authors() {
		if j := a.Job(); j != nil && (j.Restartable && f.Fences.Has(j.ID, j.Incarnation) || j.Root != 0 && f.Fences.Has(j.Root, j.RootIncarnation)) {
			fenced[a] = Replaced
		}
	}
	return fenced
}

// Judge returns the verdict, or why the whole session must be given up.
func Judge(f *Facts) (Verdict, error) {
	c := closure{Verdict: Verdict{Authors: map[*Author]string{}, Harmed: map[*Author]string{}, Inodes: map[ids.Inode]bool{}}, facts: f, of: map[ids.Inode][]Use{}, by: map[*Author][]Use{}}
	c.fenced = f.Fenced()
	for _, u := range f.Uses {
		c.lockLost = c.lockLost || u.Role&Locker != 0 && f.Losses[u.Ino] > meta.Seen && c.fenced[u.Author] == ""
		c.unattributed = c.unattributed || u.Author.Job() == nil && u.Author != Orderer
		c.of[u.Ino], c.by[u.Author] = append(c.of[u.Ino], u), append(c.by[u.Author], u)
	}
	for ino, loss := range f.Losses {
		c.lose(ino, loss)
	}
	for a := range c.Authors { // the direct cause says more, whichever was found first
		if slices.ContainsFunc(c.by[a], func(u Use) bool { return c.Inodes[u.Ino] && f.Losses[u.Ino] != 0 }) {
			c.Authors[a] = taken
		}
	}
	for a, why := range c.fenced {
		c.refuseAuthor(a, why)
		c.Authors[a] = why
	}
	for _, u := range f.Uses {
		if f.Fences.Index != 0 && u.Role&Inherited != 0 && u.Role&Changer != 0 && u.Author != Outside && u.Author != Orderer && u.Author.Job() == nil {
			c.refuseAuthor(u.Author, "a job was replaced, and one of its steps may have ended while the daemon restarted")
		}
	}
	for ino, uses := range c.of { // a successor must not meet the locks of a job that is still dying
		if has(uses, Locker) && !slices.ContainsFunc(uses, func(u Use) bool { return c.Authors[u.Author] == "" }) {
			c.Inodes[ino] = true
		}
	}
	c.Late = slices.DeleteFunc(c.Late, func(ino ids.Inode) bool { return c.Inodes[ino] })
	c.Closed = slices.DeleteFunc(slices.Clone(c.Late), func(ino ids.Inode) bool { return isStream(c.of[ino]) && !has(c.of[ino], Rewriter) })
	return c.Verdict, c.doubt
}

var errUnattributed = errors.New("other nodes took files or locks, and it is unknown which program here depends on them")

type closure struct {
	Verdict
	facts  *Facts
	of     map[ids.Inode][]Use
	by     map[*Author][]Use
	fenced map[*Author]string
	doubt  error

	lockLost     bool // by an author whose steps are not fenced
	unattributed bool // some use is not known to be a job's, so it may be an opaque job's
}

func has(uses []Use, r Role) bool {
	return slices.ContainsFunc(uses, func(u Use) bool { return u.Role&r != 0 })
}

func (c *closure) lose(ino ids.Inode, loss meta.Loss) {
	uses := c.of[ino]
	switch {
	case loss == meta.Seen && c.facts.Dirty[ino] && (c.isBystanders(uses) || c.mayArriveLate(uses)):
		c.Late = append(c.Late, ino)
	case c.facts.Dirty[ino]:
		c.refuseInode(ino, taken)
	case loss == meta.Unlocked && !has(uses, Locker):
		c.doubt = errUnattributed
	case loss == meta.Unlocked:
		for _, u := range uses {
			if u.Role&Locker != 0 {
				c.refuseAuthor(u.Author, "another node took one of its locks while its node was unresponsive")
			}
		}
	}
}

// isStream reports whether a file is like a job's output, which no reader can take for complete.
func isStream(uses []Use) bool { return has(uses, Writer) && !has(uses, Closer) }

// isBystanders reports whether an inode's changes stay because the reader has only passed the reservation to replace somebody else.
// The fence refuses those of a replaced job, but an orderer has none.
func (c *closure) isBystanders(uses []Use) bool {
	return c.facts.Reserved && has(uses, Changer) && !slices.ContainsFunc(uses, func(u Use) bool { return u.Author == Orderer || u.Author.Check() != nil })
}

// mayArriveLate reports whether an inode's changes may be committed although another node has read it without them.
// To the reader it must look as if the job had been slower.
func (c *closure) mayArriveLate(uses []Use) (may bool) {
	stream := isStream(uses)
	for _, u := range uses {
		switch j := u.Author.Job(); {
		case u.Role&Rewriter != 0: // the reader may write back what it has derived from the old content
			return false
		case u.Role&^Inherited == 0, j == nil && u.Role&Changer == 0:
		case j == nil || u.Author.Check() != nil || c.mayHaveLostLock(u):
			return false
		case u.Role&Changer != 0 && !stream && (j.Attached || c.facts.Connected[u.Author]): // it may have announced the change
			return false
		default:
			may = true
		}
	}
	return may
}

// mayHaveLostLock reports whether the reader may hold a lock that has protected a job's change, and that is not the
// job's own lock in this volume. Sessions resume independently, so the fate of locks in other volumes is unknown.
func (c *closure) mayHaveLostLock(u Use) bool {
	j := u.Author.Job()
	return u.Author.locked.besides(u.Ino.Volume()) || (j.Attached || j.Opaque) && (c.lockLost || c.facts.LocksElsewhere)
}

func (c *closure) refuseInode(ino ids.Inode, why string) {
	if c.Inodes[ino] {
		return
	}
	if c.Inodes[ino] = true; !has(c.of[ino], Writer|Changer|Locker) {
		c.doubt = errUnattributed
	}
	for _, u := range c.of[ino] {
		c.refuseAuthor(u.Author, why)
	}
}

func (c *closure) refuseAuthor(a *Author, why string) {
	if c.Authors[a] != "" || c.Harmed[a] != "" {
		return
	}
	j := a.Job()
	if j == nil || j.Local {
		c.Harmed[a] = why
	} else {
		c.Authors[a] = why
	}
	next := fmt.Sprintf("it may depend on changes of %v that were refused after an outage", a)
	for _, u := range c.by[a] {
		if u.Role&Changer != 0 && c.facts.Dirty[u.Ino] {
			c.refuseInode(u.Ino, next)
		}
	}
	switch {
	case a == Orderer:
	case a == Outside: // these cannot be told from it
		for _, b := range c.facts.authors() {
			if k := b.Job(); k == nil || k.Opaque {
				c.refuseAuthor(b, next)
			}
		}
	case j == nil:
		c.refuseAuthor(Outside, why)
	case j.Opaque && !j.Idle:
		c.doubt = fmt.Errorf("job %d was replaced or lost a file, and its changes cannot be told from the others", j.ID)
	case j.Opaque && (c.unattributed || c.fenced[a] == ""):
		c.refuseAuthor(Outside, next)
	}
}
