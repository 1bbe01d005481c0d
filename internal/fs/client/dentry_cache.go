package client

import (
	"context"
	"errors"
	"maps"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Under a directory's lease the kernel may briefly cache its names; otherwise every step of every path would be a
// request. The names are expired before the lease is released. Expiry waits for the directory's lock, whose holder
// may be waiting for another node, which may be waiting for this one. The client therefore waits no longer than
// the names' cache timeout.
//
// Older kernels cannot expire a name. They get a brief timeout, which the client waits out instead.

const (
	// nameTerm is how long the kernel may use a name without asking.
	nameTerm = time.Second
	// longTerm replaces nameTerm once this node has held the directory's lease for longFrom. A recall may have to
	// wait that long, and must be answered within server.Term.
	longTerm = 3 * time.Second
	// briefTerm replaces both on kernels that cannot expire names, where a recall always waits for it.
	briefTerm = 250 * time.Millisecond
	// longFrom is how long a lease must be held before names are cached for longTerm.
	longFrom = 5 * time.Second
	// aloneAgain is how long the kernel may not cache names in a directory that another node has requested,
	// because that node would have to wait each time.
	aloneAgain = 5 * time.Second
)

// promises tracks the names that the kernel may cache in a directory. Each name has a number, which changes
// whenever its timeout is renewed.
type promises struct {
	names, before map[string]uint64 // since turned, and in the term before
	turned        clock.Instant
	count         uint64
	long          bool          // some of them for longTerm
	last          clock.Instant // when the latest reply was sent
	answers       int           // replies in transit
	asked         clock.Instant // when the latest of them was built
	attrs         clock.Instant // when the kernel was last promised the directory's attributes under this lease; 0: never
	thread        uint32        // the thread that got them
	others        clock.Instant // when a different thread last got them
	barred        clock.Instant // until then the kernel may have a name that no lease covers; see barIfUncovered
	ended         clock.Instant // when the names were last expired, or another node was seen using the directory
}

// lasts returns the longest cache timeout of the names.
func (t *promises) lasts() time.Duration {
	if t.long {
		return longTerm
	}
	return nameTerm
}

// overlap is how long after a reply the kernel may still use it. A revalidated name's timeout starts only when the
// program that asked for it runs.
func (t *promises) overlap() time.Duration { return t.lasts() + 2*fusefs.Slack }

// lengthen comes before a name is promised for longTerm. The caller holds d.mu.
func (d *inode) lengthen() {
	if !d.names.promised.long {
		d.names.promised.long = true
		d.save()
	}
}

// unpromise forgets the names, which the kernel no longer uses. The caller holds d.mu.
func (d *inode) unpromise() {
	d.names.promised.names, d.names.promised.before = nil, nil
	if d.names.promised.long {
		d.names.promised.long = false
		d.save()
	}
}

// answer notes that a thread has been promised the directory's attributes.
func (t *promises) answer(thread uint32, now clock.Instant) {
	if thread != t.thread {
		t.others, t.thread = t.attrs, thread
	}
	t.attrs = now
}

// late reports whether another thread may not have processed such a reply yet.
func (t *promises) late(thread uint32, now clock.Instant) bool {
	at := t.attrs
	if thread != 0 && thread == t.thread {
		at = t.others
	}
	return at != 0 && now.Sub(at) < fusefs.Slack
}

func (t *promises) add(name string, now clock.Instant) {
	if now.Sub(t.turned) > t.overlap() {
		if t.before = t.names; now.Sub(t.turned) > 2*t.overlap() {
			t.before = nil
		}
		t.names, t.turned = nil, now
	}
	if t.names == nil {
		t.names = map[string]uint64{}
	}
	t.count++
	t.names[name] = t.count
}

// all returns the names with their numbers.
func (t *promises) all() map[string]uint64 {
	all := maps.Clone(t.before)
	if all == nil {
		return maps.Clone(t.names)
	}
	maps.Copy(all, t.names)
	return all
}

// expired forgets the names whose timeouts have not been renewed since.
func (t *promises) expired(names map[string]uint64) {
	for name, n := range names {
		for _, m := range []map[string]uint64{t.names, t.before} {
			if m[name] <= n {
				delete(m, name)
			}
		}
	}
}

// hold reports whether the kernel may still use any of the names.
func (t *promises) hold() bool {
	return t.answers > 0 || len(t.names)+len(t.before) > 0 && clock.Now().Before(t.last.Add(t.overlap()))
}

// moved records that the kernel has carried a name's cache timeout over to its new name. The caller holds the
// locks of both directories.
func (d *inode) moved(name string, to *inode, newName string, now clock.Instant) {
	_, is := d.names.promised.names[name]
	_, was := d.names.promised.before[name]
	if !is && !was {
		return
	}
	if d.names.promised.long {
		to.lengthen()
	}
	to.names.promised.add(newName, now)
	to.names.promised.last = now // the reply with that timeout may be in transit
}

// renamed records that the kernel carries cache timeouts over in a rename by the leader.
func (kc *kernelCache) renamed(d *inode, name string, nd *inode, newName string, flags uint32) {
	now := clock.Now()
	first, second := d, nd
	if nd.ino < d.ino {
		first, second = nd, d
	}
	first.mu.Lock()
	defer first.mu.Unlock()
	if second != first {
		second.mu.Lock()
		defer second.mu.Unlock()
	}
	d.moved(name, nd, newName, now)
	if flags&meta.RenameExchange != 0 {
		nd.moved(newName, d, name, now)
	}
}

// dirsChanged makes the kernel discard directory attributes that another thread requested before this change
// and may not have received yet.
func (kc *kernelCache) dirsChanged(req vfs.Request, ins []*inode) {
	for _, in := range ins {
		in.mu.Lock()
		late := in.isDir() && in.names.promised.late(req.Pid, clock.Now())
		in.mu.Unlock()
		if late {
			if err := kc.invalidate(in, -1, 0); err != nil {
				kc.cfg.Log.Warn("the kernel may use stale attributes", "inode", uint64(in.ino), "err", err)
			}
		}
	}
}

// mayPromise reports whether the kernel may cache the directory's names and attributes. The caller holds
// d.mu.
func (kc *kernelCache) mayPromise(d *inode) bool {
	return kc.cachesNames() && d.holds(kc.sess, server.Read) && d.hold.MayPromise() &&
		d.attr.Mode&syscall.S_ISVTX == 0 && // the kernel checks each removal there against the cached inode
		d.xattr.values[meta.DefaultList] == nil && // only the leader creates names there
		(d.names.promised.ended == 0 || clock.Now().Sub(d.names.promised.ended) > aloneAgain)
}

// promiseName lets the kernel cache the name that the reply e resolves, if it may. A mount entry is promised only when
// it has been crossed.
func (kc *kernelCache) promiseName(req vfs.Request, d *inode, name string, e *vfs.Entry) {
	if e.Attr.Volume == 0 {
		kc.promiseNameOf(req, d, name, e.Attr.Ino, e)
	}
}

// promiseNameOf lets the kernel cache the reply e for as long as the name belongs to ino.
func (kc *kernelCache) promiseNameOf(req vfs.Request, d *inode, name string, ino ids.Inode, e *vfs.Entry) {
	if req.InProcess {
		return
	}
	e.Lapsed = clock.Instant(kc.lapsed.Load())
	d.mu.Lock()
	if !d.holds(kc.sess, server.Read) || d.names.entries[name].ino != ino {
		d.mu.Unlock()
		return
	}
	e.Alone, e.Told = d.names.alone, d.names.promised.attrs != 0
	if !kc.mayPromise(d) {
		d.mu.Unlock()
		return
	}
	e.Named = kc.promise(d, name)
	built := d.names.promised.asked
	d.mu.Unlock()
	kc.afterPromise(req, d, built)
}

// promiseAbsence returns until when the kernel may cache that a name does not exist, or 0.
func (kc *kernelCache) promiseAbsence(req vfs.Request, d *inode, name string) clock.Instant {
	k := kc.mount.Load()
	if k == nil || !(*k).ExpiresAbsences() {
		return 0
	}
	d.mu.Lock()
	e, known := d.names.entries[name]
	if !kc.mayPromise(d) || e.ino != 0 || !known && !d.names.complete {
		d.mu.Unlock()
		return 0
	}
	until := kc.promise(d, name)
	built := d.names.promised.asked
	d.mu.Unlock()
	kc.afterPromise(req, d, built)
	return until
}

// promise records that a reply with a cache timeout for name is in transit, and returns the timeout. The
// caller holds d.mu, and calls afterPromise after releasing it.
func (kc *kernelCache) promise(d *inode, name string) clock.Instant {
	now := clock.Now()
	until := kc.nameTimeout(d, now)
	d.names.promised.add(name, now)
	d.names.promised.answering(now)
	return until
}

// nameTimeout returns until when a name in d may be cached. The caller holds d.mu.
func (kc *kernelCache) nameTimeout(d *inode, now clock.Instant) clock.Instant {
	term := nameTerm
	if kc.waitsOut() {
		term = briefTerm
	} else if now.Sub(d.names.alone) > longFrom {
		term = longTerm
		d.lengthen()
	}
	return min(now.Add(term+fusefs.Slack), kc.sess.Expires())
}

// answering records that a reply with cache timeouts for names is in transit.
func (t *promises) answering(now clock.Instant) {
	t.answers++
	t.asked = now
}

// afterPromise records when the reply to the request has been sent. Its timeouts count from built.
func (kc *kernelCache) afterPromise(req vfs.Request, d *inode, built clock.Instant) {
	req.AfterReply(func() {
		kc.barIfUncovered(d, built)
		d.mu.Lock()
		d.names.promised.answers--
		d.names.promised.last = clock.Now()
		d.changed()
		d.mu.Unlock()
	})
}

// waitsOut reports whether the kernel cannot expire names.
func (kc *kernelCache) waitsOut() bool {
	k := kc.mount.Load()
	return k != nil && (*k).TimesOutNames()
}

// cachesNames reports whether there is a way to end the kernel's use of a name.
func (kc *kernelCache) cachesNames() bool {
	k := kc.mount.Load()
	return k != nil && ((*k).ExpiresNames() || (*k).TimesOutNames())
}

// settling is how long after a reply ExpireName ends the use of its names: the kernel has processed the reply by
// then or, if it cannot expire names, they have timed out.
func (kc *kernelCache) settling() time.Duration {
	if kc.waitsOut() {
		return briefTerm + 2*fusefs.Slack
	}
	return fusefs.Slack
}

// barIfUncovered handles a delayed reply whose names may outlast the lease and cannot be expired. The kernel needs
// a directory's attributes before it uses a name there, so they are withheld until the names have timed out.
func (kc *kernelCache) barIfUncovered(d *inode, built clock.Instant) {
	if !kc.waitsOut() || clock.Now().Sub(built) < fusefs.Slack/2 {
		return
	}
	d.mu.Lock()
	now := clock.Now()
	over := now.Add(kc.settling())
	covered := kc.mayPromise(d) && !built.Before(d.names.alone) && over.Before(kc.sess.Expires())
	if !covered {
		d.names.promised.barred, d.names.promised.ended = over, now
	}
	d.mu.Unlock()
	if covered {
		return
	}
	if err := kc.invalidate(d, -1, 0); err != nil {
		kc.cfg.Log.Error("the kernel may use a stale directory entry", "directory", uint64(d.ino), "err", err)
	}
}

// awaitUnbarred delays a reply with a directory's attributes for barIfUncovered. Which directories the previous
// process had barred is unknown, so all count as barred for the same time after a takeover.
func (kc *kernelCache) awaitUnbarred(ctx context.Context, d *inode) error {
	d.mu.Lock()
	barred := d.names.promised.barred
	d.mu.Unlock()
	if kc.inherited != 0 {
		barred = max(barred, kc.inherited.Add(kc.settling()))
	}
	left := barred.Sub(clock.Now())
	if left > 0 && !clock.Sleep(ctx, left) {
		return opctx.Err(ctx, "the kernel's directory entries have not timed out")
	}
	return nil
}

// expireNames makes the kernel revalidate a directory's names and listing. The caller has stopped new
// promises and holds d.mu.
func (kc *kernelCache) expireNames(ctx context.Context, d *inode) error {
	k := kc.mount.Load()
	if k == nil || !kc.cachesNames() || d.kernel.lookups == 0 { // the kernel caches nothing of it
		return nil
	}
	if left := kc.inherited.Add(d.names.promised.overlap()).Sub(clock.Now()); kc.inherited != 0 && d.hold.Epoch() == 0 && left > 0 {
		d.mu.Unlock()
		clock.Sleep(ctx, left) // the previous process's cache timeouts are unknown
		d.mu.Lock()
	}
	for d.names.promised.answers > 0 { // a reply that arrives after its timeout has no effect
		left := d.names.promised.asked.Add(d.names.promised.overlap()).Sub(clock.Now())
		if left <= 0 {
			d.names.promised.last = clock.Now()
			break
		}
		wctx, cancel := context.WithTimeout(ctx, left)
		d.wait(wctx)
		cancel()
		if ctx.Err() != nil {
			return opctx.Err(ctx, "the kernel's directory entries could not be expired")
		}
	}
	from := int64(-1)
	if d.hold.Pages.Paged() { // also drop the cached listing
		from = 0
	}
	d.mu.Unlock()
	err := kc.withdraw(ctx, d, from)
	d.mu.Lock()
	if err != nil {
		return err
	}
	d.hold.Pages.SetPaged(false)
	for pass := 0; ; pass++ {
		if pass == 2 {
			d.hold.StopNames()
		}
		names, over := d.names.promised.all(), d.names.promised.last.Add(d.names.promised.overlap())
		if len(names) == 0 || !clock.Now().Before(over) {
			d.unpromise()
			return nil
		}
		settled := d.names.promised.last.Add(kc.settling())
		d.mu.Unlock()
		clock.Sleep(ctx, settled.Sub(clock.Now()))
		done := make(chan struct{})
		go func() {
			defer close(done)
			for name := range names {
				if err := (*k).ExpireName(d.ino, name); err != nil {
					kc.cfg.Log.Error("the kernel may use a stale directory entry", "directory", uint64(d.ino), "err", err)
				}
			}
		}()
		late := time.NewTimer(over.Sub(clock.Now()))
		select {
		case <-done:
		case <-late.C:
			kc.lapsed.Store(int64(clock.Now()))
		case <-ctx.Done():
		}
		late.Stop()
		d.mu.Lock()
		if ctx.Err() != nil {
			return opctx.Err(ctx, "the kernel's directory entries could not be expired")
		}
		d.names.promised.expired(names)
		d.names.promised.ended = clock.Now()
		go kc.expireLate(*k, d.ino, names, over)
	}
}

// expireLate expires names repeatedly until their timeout ends, because the timeout of a reply starts only
// when the program that asked for it runs.
func (kc *kernelCache) expireLate(k Kernel, dir ids.Inode, names map[string]uint64, over clock.Instant) {
	for wait := 2 * fusefs.Slack; k.ExpiresNames() && clock.Now().Add(wait).Before(over); wait *= 2 {
		time.Sleep(wait)
		for name := range names {
			if err := k.ExpireName(dir, name); err != nil {
				return
			}
		}
	}
}

// awaitPromises follows an in-process change of names. It returns when the kernel has processed the replies that
// promised those names, so that the caller's expiry cannot overtake them.
func (kc *kernelCache) awaitPromises(ctx context.Context, req vfs.Request, op *meta.Op) {
	if !req.InProcess || len(op.Dirs()) == 0 {
		return
	}
	kc.awaitPromise(ctx, kc.inodes.get(op.Parent), op.Name)
	if op.Kind == meta.OpRename {
		kc.awaitPromise(ctx, kc.inodes.get(op.ToParent), op.ToName)
	}
}

func (kc *kernelCache) awaitPromise(ctx context.Context, d *inode, name string) {
	k, p := kc.mount.Load(), &d.names.promised
	d.mu.Lock()
	if k == nil || p.names[name] == 0 && p.before[name] == 0 || p.answers == 0 && clock.Now().Sub(p.last) > kc.settling() {
		d.mu.Unlock()
		return
	}
	p.ended = clock.Now() // as after a recall, so that the next changes do not wait
	wctx, cancel := context.WithTimeout(ctx, fusefs.Slack)
	for p.answers > 0 && d.wait(wctx) == nil {
	}
	cancel()
	settled, over := p.last.Add(kc.settling()), clock.Now().Add(p.overlap())
	d.mu.Unlock()
	clock.Sleep(ctx, settled.Sub(clock.Now()))
	go kc.expireLate(*k, d.ino, map[string]uint64{name: 0}, over)
}

// onMoved looks up directories that another node has moved, so that programs working in or below them have a
// valid path again.
func (kc *kernelCache) onMoved(_ context.Context, _ ids.Node, req []byte) (any, error) {
	q, err := decode[server.MovedRequest](req)
	if err != nil {
		return nil, err
	}
	k := kc.mount.Load()
	for _, m := range q.Moves {
		if k == nil || !kc.knows(m.Ino) {
			continue
		}
		if err := (*k).Visit(m.Parent, m.Name); err != nil {
			kc.cfg.Log.Debug("cannot find a moved directory", "inode", uint64(m.Ino), "err", err)
		}
	}
	return server.Empty{}, nil
}

// nameChanged tells the kernel that the daemon itself has created or removed a name.
func (kc *kernelCache) nameChanged(ctx context.Context, dir ids.Inode, name string) {
	k := kc.mount.Load()
	if k == nil {
		return
	}
	kc.awaitPromise(ctx, kc.inodes.get(dir), name)
	_, err := (*k).InvalidateInode(dir, 0, 0)
	if err := errors.Join(err, (*k).ExpireName(dir, name)); err != nil {
		kc.cfg.Log.Warn("the kernel may use a stale entry for a mount point", "directory", uint64(dir), "err", err)
	}
}
