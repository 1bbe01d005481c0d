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

	LocksElsewhere bool // see Registry.LockedBesides
}

// Verdict says what must be refused so that the session can resume.
type Verdict struct {
	Authors map[*Author]string // with the reason
	Inodes  map[ids.Inode]bool // their uncommitted changes and their locks
}

// Replaced is the reason for refusing a fenced job.
const Replaced = "the job was replaced while its node was unresponsive"

// Fenced returns the authors whose jobs are fenced.
func (f *Facts) Fenced() map[*Author]string {
	all, fenced := slices.Clone(f.Running), map[*Author]string{}
	for _, u := range f.Uses {
		all = append(all, u.Author)
	}
	for _, a := range all {
		if j := a.Job(); j != nil && (j.Restartable && f.Fences.Has(j.ID, j.Incarnation) || j.Root != 0 && f.Fences.Has(j.Root, j.RootIncarnation)) {
			fenced[a] = Replaced
		}
	}
	return fenced
}

// Judge returns the verdict, or why the whole session must be given up.
func Judge(f *Facts) (Verdict, error) {
	c := closure{Verdict: Verdict{map[*Author]string{}, map[ids.Inode]bool{}}, facts: f, of: map[ids.Inode][]Use{}, by: map[*Author][]Use{}}
	c.fenced = f.Fenced()
	for _, u := range f.Uses {
		c.lockLost = c.lockLost || u.Role&Locker != 0 && f.Losses[u.Ino] > meta.Seen && c.fenced[u.Author] == ""
		c.unattributed = c.unattributed || u.Author.Job() == nil
		c.of[u.Ino], c.by[u.Author] = append(c.of[u.Ino], u), append(c.by[u.Author], u)
	}
	for ino, loss := range f.Losses {
		c.lose(ino, loss)
	}
	for a, why := range c.fenced {
		c.refuseAuthor(a, why)
		c.Authors[a] = why
	}
	if len(c.by[Unknown]) > 0 && (f.Fences.Index != 0 || len(c.Authors) > 0) { // any job may have had a step here
		return Verdict{}, errors.New("a job was replaced or lost a file, and the previous daemon has left changes that may be that job's")
	}
	for ino, uses := range c.of { // a successor must not meet the locks of a job that is still dying
		if has(uses, Locker) && !slices.ContainsFunc(uses, func(u Use) bool { return c.Authors[u.Author] == "" }) {
			c.Inodes[ino] = true
		}
	}
	return c.Verdict, c.doubt
}

var errOutside = errors.New("other nodes took files or locks, or replaced a job, and a program here that cannot be stopped depends on them")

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
	case loss == meta.Seen && c.mayArriveLate(uses):
	case c.facts.Dirty[ino]:
		c.refuseInode(ino, "another node took a file that the job was using while its node was unresponsive")
	case loss == meta.Unlocked && !has(uses, Locker):
		c.doubt = errOutside
	case loss == meta.Unlocked:
		for _, u := range uses {
			if u.Role&Locker != 0 {
				c.refuseAuthor(u.Author, "another node took a lock of the job while its node was unresponsive")
			}
		}
	}
}

// mayArriveLate reports whether an inode's changes may be committed although another node has read it without them.
func (c *closure) mayArriveLate(uses []Use) (may bool) {
	for _, u := range uses {
		switch j := u.Author.Job(); {
		case u.Role&Rewriter != 0: // the reader may write back what it has derived from the old content
			return false
		case u.Role == 0:
		case u.Author == Unknown && has(uses, Writer): // those who still write the file stand for it
		case j == nil && u.Role&Changer == 0 && len(c.by[Unknown]) == 0:
		case j == nil || u.Author.Check() != nil || c.mayHaveLostLock(u):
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
	if c.Inodes[ino] = true; !has(c.of[ino], Changer|Locker) {
		c.doubt = errOutside
	}
	for _, u := range c.of[ino] {
		c.refuseAuthor(u.Author, why)
	}
}

func (c *closure) refuseAuthor(a *Author, why string) {
	switch j := a.Job(); {
	case c.Authors[a] != "":
	case j == nil || j.Local:
		c.doubt = errOutside
	case j.Opaque && (c.unattributed || !j.Idle || c.fenced[a] == ""):
		c.doubt = fmt.Errorf("job %d was replaced or lost a file, and its changes cannot be told from the others", j.ID)
	default:
		c.Authors[a] = why
		for _, u := range c.by[a] {
			if u.Role&Changer != 0 && c.facts.Dirty[u.Ino] {
				c.refuseInode(u.Ino, fmt.Sprintf("the job has seen changes of job %d that were refused after an outage", j.ID))
			}
		}
	}
}
