package hostfs

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

const (
	// promiseFor is how long the kernel uses what a view has told it, unless that is taken back.
	promiseFor = time.Hour
	// absentFor is that for a name that is not there: the next daemon would not know of it, to take it back.
	absentFor = 5 * time.Second
	// maxNames bounds the names in one directory of which a view keeps that they are there, or are not.
	maxNames = 1 << 14
	// followPause lies between two questions for changes, so that those of a busy file come together.
	followPause = 5 * time.Millisecond
	// followLimit bounds one such question.
	followLimit = changesWait + 2*time.Second
	// giveUpAfter is how long a node may be silent without patience until its views end: time for its daemon to restart.
	giveUpAfter = 10 * time.Second
)

// known is what a view has of an inode that is watched.
type known struct {
	watch  int32
	names  map[string]bool // of a directory: whether each is there
	cached bool            // what the kernel has of its content or listing is of after the watch began
	target string          // of a symbolic link
	kept   uint64          // a handle for reading, which the next open shares
}

// watched notes by which number changes of an inode are told. It returns nil if they are not, and reports whether
// none has been missed since the answer was made. The caller holds v.mu.
func (v *view) watched(ino ids.Inode, watch int32, at moment) (k *known, sure bool) {
	if watch == 0 || at.Epoch != v.now.Epoch {
		return nil, false
	}
	if k = v.known[ino]; k == nil || k.watch != watch {
		v.unknow(ino)
		k = &known{watch: watch}
		v.known[ino], v.watches[watch] = k, append(v.watches[watch], ino)
	}
	return k, v.now.Count <= at.Count
}

// unknow drops what is known of an inode. The caller holds v.mu.
func (v *view) unknow(ino ids.Inode) {
	k := v.known[ino]
	if k == nil {
		return
	}
	v.unkeep(k)
	delete(v.known, ino)
	if v.watches[k.watch] = slices.DeleteFunc(v.watches[k.watch], func(i ids.Inode) bool { return i == ino }); len(v.watches[k.watch]) == 0 {
		delete(v.watches, k.watch)
	}
}

// heard returns until when the attributes in an answer can be promised.
func (v *view) heard(ino ids.Inode, a *answer) clock.Instant {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, sure := v.watched(ino, a.Watch, a.At); !sure {
		return 0
	}
	return clock.Now().Add(promiseFor)
}

// heardName is heard for a name that is there, or is not.
func (v *view) heardName(dir ids.Inode, name string, a *answer, there bool) clock.Instant {
	v.mu.Lock()
	defer v.mu.Unlock()
	k, sure := v.watched(dir, a.DirWatch, a.At)
	if !sure || len(k.names) >= maxNames {
		return 0
	}
	if k.names == nil {
		k.names = map[string]bool{}
	}
	k.names[name] = there
	return v.promiseName(there)
}

// promiseName returns until when a name can be promised: not at all where the kernel cannot take that back.
func (v *view) promiseName(there bool) clock.Instant {
	switch {
	case there && v.kernel.ExpiresNames():
		return clock.Now().Add(promiseFor)
	case !there && v.kernel.ExpiresAbsences():
		return clock.Now().Add(absentFor)
	}
	return 0
}

// absent reports whether it is known that a directory does not have a name.
func (v *view) absent(dir ids.Inode, name string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	k := v.known[dir]
	if k == nil {
		return false
	}
	there, known := k.names[name]
	return known && !there
}

// making notes that a name may be there from now on. The kernel lets nobody look it up meanwhile.
func (v *view) making(dir ids.Inode, name string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if k := v.known[dir]; k != nil && k.names != nil {
		if delete(k.names, name); len(k.names) < maxNames {
			k.names[name] = true // a rename takes the promise of the old name along
		}
	}
}

// outdated is what the kernel has to forget.
type outdated struct {
	inodes map[ids.Inode]bool // with their pages, or their attributes alone
	names  map[dirName]bool
}

type dirName struct {
	dir  ids.Inode
	name string
}

// take has the view know of the changes in an answer to a question for those since a moment.
// It reports whether they were not known, so that all is forgotten.
func (v *view) take(since moment, a *answer) (o outdated, anew bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	o = outdated{map[ids.Inode]bool{}, map[dirName]bool{}}
	if v.now.Epoch == a.At.Epoch && v.now.Count >= a.At.Count { // another question was answered first
		return o, false
	}
	if anew = a.End || v.now.Epoch != a.At.Epoch || v.now.Count < since.Count; anew {
		for _, ino := range slices.Collect(maps.Keys(v.known)) {
			for name := range v.known[ino].names {
				o.names[dirName{ino, name}] = true
			}
			o.inodes[ino] = !v.retired(ino)
			v.unknow(ino)
		}
		v.now = a.At
	}
	for _, c := range a.Changes[len(a.Changes)-int(min(a.At.Count-v.now.Count, uint64(len(a.Changes)))):] {
		for _, ino := range v.watches[c.Watch] {
			k := v.known[ino]
			if len(c.Name) > 0 {
				o.names[dirName{ino, string(c.Name)}] = true
				delete(k.names, string(c.Name))
			} else { // it may be gone, and the next one have its number
				for name := range k.names {
					o.names[dirName{ino, name}] = true
				}
				clear(k.names)
			}
			if c.Content && v.runs(ino, v.now) {
				// Half of each would be no program: who runs it keeps its pages, and gets no more.
				v.retire(ino)
			}
			k.target = ""
			v.unkeep(k)
			o.inodes[ino] = !v.retired(ino) && !v.writesByMapping(ino)
		}
		v.now.Count++
	}
	return o, anew
}

// expire has the kernel forget.
func (v *view) expire(o outdated, pages bool) (err error) {
	for n := range o.names {
		if v.kernel.ExpiresNames() {
			err = errors.Join(err, v.kernel.ExpireName(n.dir, n.name))
		}
	}
	for ino, whole := range o.inodes {
		from := int64(-1)
		if whole && pages {
			from = 0
		}
		_, failed := v.kernel.InvalidateInode(ino, from, 0)
		err = errors.Join(err, failed)
	}
	return err
}

// pull returns when nothing is cached that had changed at the other node before the call. With wait
// it waits a while for a change.
func (v *view) pull(ctx context.Context, wait bool) error {
	return errors.Join(v.pullInodes(ctx, wait), v.expireStale(ctx))
}

// expireStale returns when the kernel has forgotten all names that were in v.stale.
func (v *view) expireStale(ctx context.Context) error {
	select {
	case v.naming <- struct{}{}:
		defer func() { <-v.naming }()
	case <-ctx.Done():
		return ctx.Err()
	}
	v.mu.Lock()
	names := v.stale
	v.stale = map[dirName]bool{}
	v.mu.Unlock()
	return v.expire(outdated{names: names}, false)
}

// afterLock is called when a program has got a lock: it is to read what the last holder has written. The lock is
// the program's by now, so this fails only with the view, or when the program gives up.
func (v *view) afterLock(abandoned func() bool) error {
	for {
		err := v.sync(context.Background())
		if err == nil || abandoned() {
			return err
		}
		select {
		case <-time.After(askAgain):
		case <-v.ended:
			return err
		}
	}
}

// afterMaking is that for a new name, which may stand for a lock. The kernel has its directory locked until the answer, so
// names are taken back a moment too late; but one that leads to a replaced file is found stale by that file's attributes.
func (v *view) afterMaking() {
	ctx, cancel := context.WithTimeout(context.Background(), followLimit)
	defer cancel()
	v.pullInodes(ctx, false) // it is made, whatever this says
	go v.expireStale(context.Background())
}

// sync is pull at once, in bounded time.
func (v *view) sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, followLimit)
	defer cancel()
	return v.pull(ctx, false)
}

// pullInodes is pull but for names, which it leaves in v.stale: so it waits for no directory that the kernel has locked.
func (v *view) pullInodes(ctx context.Context, wait bool) error {
	v.mu.Lock()
	q := request{Op: opChanges, Since: v.now, Wait: wait, Handle: v.presence}
	v.mu.Unlock()
	a, _, err := v.try(ctx, q, nil)
	if err != nil {
		return err
	}
	select {
	case v.applying <- struct{}{}:
		defer func() { <-v.applying }()
	case <-ctx.Done():
		return ctx.Err()
	}
	o, anew := v.take(q.Since, &a)
	if anew {
		v.rewatch(ctx, o)
	}
	if len(o.inodes) > 0 { // once more for answers that were on their way to the kernel
		time.AfterFunc(fusefs.Slack, func() {
			v.expire(outdated{inodes: o.inodes}, false)
			v.markStale(o.names)
			v.expireStale(context.Background())
		})
	}
	v.markStale(o.names)
	return v.expire(outdated{inodes: o.inodes}, true)
}

func (v *view) markStale(names map[dirName]bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	maps.Copy(v.stale, names)
}

// follow takes back what changes at the other node, until ctx ends.
func (v *view) follow(ctx context.Context) {
	for {
		asking, cancel := context.WithTimeout(ctx, followLimit)
		pause := followPause
		if v.pull(asking, true) != nil {
			pause = askAgain
		}
		cancel()
		if !clock.Sleep(ctx, pause) {
			return
		}
	}
}
